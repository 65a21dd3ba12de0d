# These functions run on the operator's machine. The steps are at the end of the script.
# shellcheck shell=sh disable=SC2016 # the machines expand the commands in single quotes
set -e
export SHEARPIN_WAIT_VERBOSE=true
skipped='' at='' failure='' run='' locked='' recorded='' undoable='' repeat=''
# shellcheck disable=SC2034 # only some plans use it
retiring=''

say() { printf '%s\n' "$*" >&2; }
fail() { say "$1"; exit 1; }
step() { at="[$1] $2" failure=$3; say "$at"; }
skip() { say "  skipped"; }
finish() {
  if [ "$1" != 0 ]; then
    [ -z "$failure" ] || say "$failure"
    say "Stopped at $at. Remove the cause, and run this again to continue."
  elif [ -n "$skipped" ]; then
    say "Done, except on the machines that are down:$skipped. Run this again when they are back."
  fi
}

trap 'finish $?' EXIT

quote() { printf "'%s'" "$(printf %s "$1" | sed "s/'/'\\\\''/g")"; }
among() { case " $2 " in *" $1 "*) ;; *) false; esac; }
new_id() { od -A n -N 12 -t x1 /dev/urandom | tr -d ' \n'; }
operator() { echo "$(id -un 2> /dev/null)@$(uname -n)"; }

# own_shearpin runs the program that has printed this script, or else the one in the PATH.
own_shearpin() {
  if command -v "$program" > /dev/null; then "$program" "$@"; else shearpin "$@"; fi
}

# remote ADDRESS COMMAND [SSH-OPTION...] runs a command as root. Its status is 255 if the machine
# doesn't answer, or stops answering.
remote() {
  # sh has no pipefail, so the status takes descriptor 3, while the output takes 4.
  { result=$({ { log_in "$@" 3>&- 4>&- && echo 0 >&3 || echo $? >&3; } | drop_noise >&4; } 3>&1); } 4>&1 || [ "$result" != 0 ] || result=1
  return "${result:-1}"
}

log_in() {
  if [ "$user" = root ]; then sudo=''; else sudo='sudo -n -H'; fi
  login=$user@$1 command="exec $sudo sh -c $(quote "echo shearpin-output-follows; $2")"
  shift 2
  ssh "$@" -o ConnectTimeout=20 -o ServerAliveInterval=10 "$login" "$command"
}

# drop_noise leaves out what the login shell prints before the command starts. If the command never
# starts, that text may say why.
drop_noise() {
  noise=
  while IFS= read -r line; do
    case $line in *shearpin-output-follows) cat; return; esac
    noise="$noise$line "
  done
  [ -z "$noise$line" ] || say "$noise$line"
  false
}

# preamble ADDRESS prints the start of a command. It names this run if that has locked the machine.
preamble() {
  machine_functions
  if among "$1" "$locked"; then echo "run=$run"; else echo run=; fi
}

# on ADDRESS COMMAND runs a step on a machine. feed also passes standard input on, and send a
# folder.
on() { remote "$1" "$(preamble "$1"); lock; $2"; }
feed() { remote "$1" "$(preamble "$1"); spool; lock; $2"; }
send() { tar -c -f - -C "$1" . | feed "$2" "receive; $3"; }
on_manager() { remote "$manager" "$(preamble "$manager"); require_lock; cd /etc/shearpin; $1"; }
says_yes() {
  answer=$("$@") || exit 1
  case $answer in yes) ;; no) false ;; *) fail "The machine's answer is neither yes nor no: $answer"; esac
}

# is_up ADDRESS fails if ssh gets no answer. From then on the machine counts as down, because it may
# have missed a check. A machine that refuses the login is alive, so the plan stops.
is_up() {
  if among "$1" "$down"; then return 1; fi
  if said=$(remote "$1" true -o LogLevel=INFO 2>&1 < /dev/null); then return 0; else status=$?; fi
  say "$said"
  [ "$status" = 255 ] ||
    fail "$1 answers, but $user can't run commands as root there. Repair that, choose another --ssh-user, or turn the machine off."
  if is_refusal "$said"; then
    say "ssh can't log in to $1 as $user, although the machine may be running. Repair that, or choose another --ssh-user."
    fail "If you are sure that the machine is gone, and another one has its address, use --assume-down $1."
  fi
  down="$down $1"
  false
}

# is_refusal MESSAGE recognises a refused login or host key, for which ssh has no exit status of its
# own. A machine that hangs up before the key exchange is broken, or behind a proxy that can't reach
# it.
is_refusal() {
  case $1 in
    *'Permission denied'* | *[Aa]'uthentication fail'* | *'Host key verification failed'* | *'Unable to negotiate'*) true ;;
    *_exchange_identification* | *'closed by UNKNOWN'*) false ;;
    *'Connection closed by '*' port '*) true ;; # as for an expired account
    *) false ;;
  esac
}

up_or_skipped() {
  if is_up "$1"; then return 0; fi
  among "$1" "$skipped" || skipped="$skipped $1"
  say "$1 is down, and was skipped."
  false
}

up_or_gone() {
  if is_up "$1"; then return 0; fi
  say "$1 is down, and was skipped. Make sure that its services never start again."
  false
}

# choose_manager TEST ADDRESS... picks the first machine on which TEST succeeds, for on_manager.
choose_manager() {
  test=$1; shift
  for manager; do
    if is_up "$manager" && on_manager "$test"; then return; fi
  done
  fail "No manager's machine is ready."
}
