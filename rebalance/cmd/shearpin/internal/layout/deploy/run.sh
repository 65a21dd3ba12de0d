# These functions run on the operator's machine. The steps are at the end of the script.
set -e
export SHEARPIN_WAIT_VERBOSE=true
down= skipped= retiring= at= failure= run= locked= recorded= undoable= repeat=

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

# remote ADDRESS COMMAND runs a command as root. Its status is 255 if the machine doesn't answer, or stops answering.
remote() {
  { result=$({ { log_in "$@" 3>&- 4>&- && echo 0 >&3 || echo $? >&3; } | drop_noise >&4; } 3>&1); } 4>&1 || [ "$result" != 0 ] || result=1
  return "${result:-1}"
}
log_in() {
  [ "$user" = root ] && sudo= || sudo='sudo -n -H'
  ssh -o ConnectTimeout=20 -o ServerAliveInterval=10 "$user@$1" "exec $sudo sh -c $(quote "echo shearpin-output-follows; $2")"
}

# drop_noise leaves out what the login shell prints before the command starts. If the command never starts, that text may say why.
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
preamble() { machine_functions; among "$1" "$locked" && echo "run=$run" || echo run=; }
on() { remote "$1" "$(preamble "$1"); lock; $2"; }
feed() { remote "$1" "$(preamble "$1"); spool; lock; $2"; }
send() { tar -c -f - -C "$1" . | feed "$2" "receive; $3"; }
on_manager() { remote "$manager" "$(preamble "$manager"); require_lock; cd /etc/shearpin; $1"; }
says_yes() {
  answer=$("$@") || exit 1
  case $answer in yes) ;; no) false ;; *) fail "The machine's answer is neither yes nor no: $answer"; esac
}

# is_up ADDRESS fails if ssh can't log in. From then on the machine counts as down, because it may have missed a check.
is_up() {
  ! among "$1" "$down" || return 1
  remote "$1" true < /dev/null || {
    [ $? = 255 ] || fail "$1 answers, but $user can't run commands as root there. Repair that, choose another --ssh-user, or turn the machine off."
    down="$down $1"; false
  }
}
up_or_skipped() { is_up "$1" || { among "$1" "$skipped" || skipped="$skipped $1"; say "$1 is down, and was skipped."; false; }; }
up_or_gone() { is_up "$1" || { say "$1 is down, and was skipped. Make sure that its services never start again."; false; }; }

# choose_manager TEST ADDRESS... picks the first machine on which TEST succeeds, for on_manager.
choose_manager() {
  test=$1; shift
  for manager; do if is_up "$manager" && on_manager "$test"; then return; fi; done
  fail "No manager's machine is ready."
}

# use_folder FOLDER comes before the functions below. After new_run, claim also locks the machines.
use_folder() { folder=$1 kept=$1/_private answered=; }
new_run() { run=$(new_id) undoable=$(snapshots); }
snapshots() { ls "$kept/undo" 2> /dev/null || true; }

# hold ADDRESS locks a machine until this script ends. A connection in the background carries the heartbeats.
hold() {
  { (exec 2>&1; while kill -0 $$ && echo; do sleep 1; done | remote "$1" "$(machine_functions); hold_lock $run $(quote "$(operator)")") & } |
    (while IFS= read -r line; do case $line in *shearpin-is-locked) exit; esac; say "$line"; done; false) && locked="$locked $1"
}

# claim ADDRESS TEST fails if the machine has recorded a change that the folder lacks, unless TEST shows that the record is not ours.
claim() {
  is_up "$1" || return 0
  if { [ -z "$run" ] || hold "$1"; } && theirs=$(on "$1" "! { $2; } || show_history" < /dev/null); then :; else
    ! is_up "$1" || exit 1
    return 0
  fi
  answered=yes latest=$(printf '%s\n' "$theirs" | tail -n 1)
  if [ -z "$latest" ]; then
    :
  elif grep -q -s -x -F -e "$latest" "$kept/history"; then
    recorded=yes
  elif [ -e "$kept/rebuilt" ]; then
    printf '%s\n' "$theirs" >> "$kept/history"
  else
    say "$1 has recorded a change that $folder lacks:"
    say "  ${latest#* }"
    say "Unless that machine belongs to another cluster, the folder is out of date. Run: shearpin machines update --folder $folder"
    fail "If the password or a CA has been replaced, get a new copy of the folder instead."
  fi
}
require_answer() { [ -n "$answered" ] || fail "None of the machines answers. If they don't let $user log in, use --ssh-user."; }

# compare_secrets NAME ADDRESS is for a cluster that has no history yet. While they are being replaced, the machine may already have the next password, or
# still have the key from before the switch to new CAs.
compare_secrets() {
  [ -z "$recorded" ] && [ -e "$folder/$1/agent.key" ] && is_up "$2" || return 0
  grep -h -s '' "$folder/$1/password" "$kept/secrets/password" | feed "$2" 'require_known password'
  if [ ! -d "$kept/replacement" ] || [ -d "$kept/replacement/next" ]; then feed "$2" 'require_known agent.key' < "$folder/$1/agent.key"; fi
}

# confirm_lock comes before a change through the API, where no machine checks the lock.
confirm_lock() {
  for address in $locked; do
    if remote "$address" "$(preamble "$address"); require_lock" < /dev/null; then return 0; elif [ $? != 255 ]; then exit 1; fi
  done
  fail "No machine confirms that this run still has the lock."
}

# is_first_attempt fails if an earlier run may have begun the change.
is_first_attempt() { [ -n "$undoable" ] && ! tail -n 1 "$kept/history" 2> /dev/null | grep -q ' began: '; }

# begin COMMAND ADDRESS... comes before the first change to a machine. Once it has ended, the folder can't be put back.
begin() {
  require_prepared; rm -f "$kept/rebuilt"
  record began "$@" || fail "No machine could record the change."
  require_prepared; [ ! -e "$kept/undo" ] || { remove_atomically "$kept/undo"; sync "$kept"; }
}
require_prepared() { [ "$undoable" = "$(snapshots)" ] || fail "Another command has changed the folder."; }

# conclude ignores interruptions, because the work is done and must not be repeated.
conclude() { trap '' INT TERM; record finished "$@" || say "warning: no machine has recorded that the change is finished."; }

# record VERB COMMAND ADDRESS... adds a line to the history, and gives the machines that history and an encrypted copy of the folder. It succeeds if one
# machine has taken them, so that a full or broken disk can't prevent a repair.
record() {
  echo "$(new_id) $(date -u +%Y-%m-%dT%H:%M:%SZ) $(operator) $1: $2" >> "$kept/history" && sync "$kept/history" "$kept" || exit 1
  shift 2; taken=
  mkdir -p "$kept/outgoing" && cp "$kept/history" "$kept/outgoing" || exit 1
  command -v "$program" > /dev/null || program=shearpin
  "$program" machines seal --folder "$folder" > "$kept/outgoing/folder" || say "warning: machines update won't be able to fetch this change."
  for address; do
    among "$address" "$locked" || continue
    if tar -c -f - -C "$kept/outgoing" . | feed "$address" keep_record; then taken=yes; else say "warning: $address has not recorded this change."; fi
  done
  rm -r "$kept/outgoing"
  [ -n "$taken" ]
}

# update_copies SOURCE FOLDER... copies each file in SOURCE to those folders that have a file of its name.
update_copies() {
  source=$1; shift
  for copy; do for file in "$source"/*; do [ ! -e "$copy/${file##*/}" ] || cp "$file" "$copy"; done; done
}
remove_atomically() { mv "$1" "$1.done"; rm -r "$1.done"; }

# mark FILE records the progress of rolling work, and the command that continues it.
mark() { mkdir -p "${1%/*}"; printf %s "$repeat" > "${1%/*}/command"; : > "$1"; }

# run_command MARK ADDRESS COMMAND runs the operator's command. The file MARK names the attempt, so that a repeat gets its result. A failure that has been
# reported ends the attempt.
run_command() {
  [ -s "$1" ] || { mark "$1"; new_id > "$1"; }
  on "$2" "systemctl stop shearpin-engine; run_detached $(cat "$1") $(quote "$3")" || { [ $? != 3 ] || rm "$1"; exit 1; }
}

# await_boot ADDRESS SECONDS waits for the reboot that reboot_soon has scheduled, which also ends the lock.
await_boot() {
  end=$(($(date +%s) + $2))
  until said=$(remote "$1" 'test ! -e /run/shearpin.rebooting' 2>&1); do
    [ "$(date +%s)" -lt $end ] || fail "$1 has not come back from its reboot. $said"
    sleep 2
  done
  hold "$1"
}
