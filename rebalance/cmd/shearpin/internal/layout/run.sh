# These functions run on the operator's machine. The steps are at the end of the script.
set -e
down= skipped= retiring= at= failure=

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

# remote ADDRESS COMMAND fails if the machine stops answering.
remote() { ssh -o ConnectTimeout=20 -o ServerAliveInterval=10 "root@$1" "$2"; }
on() { remote "$1" "$(machine_functions); lock; $2"; }
send() { tar -c -f - -C "$1" . | on "$2" "receive; $3"; }
on_manager() { remote "$manager" "$(machine_functions); cd /etc/shearpin; $1"; }
says_yes() { answer=$("$@") || exit 1; [ "$answer" = yes ]; }

# is_up ADDRESS fails if ssh can't log in. From then on the machine counts as down, because it may have missed a check.
is_up() { ! among "$1" "$down" && { remote "$1" true < /dev/null || { down="$down $1"; false; }; }; }
up_or_skipped() { is_up "$1" || { among "$1" "$skipped" || skipped="$skipped $1"; say "$1 is down, and was skipped."; false; }; }
up_or_gone() { is_up "$1" || { say "$1 is down, and was skipped. Make sure that its services never start again."; false; }; }
among() { case " $2 " in *" $1 "*) ;; *) false; esac; }

# choose_manager TEST ADDRESS... picks the first machine on which TEST succeeds, for on_manager.
choose_manager() {
  test=$1; shift
  for manager; do if is_up "$manager" && on_manager "$test"; then return; fi; done
  fail "No manager's machine is ready."
}

# update_copies SOURCE FOLDER... copies each file in SOURCE to those folders that have a file of its name.
update_copies() {
  source=$1; shift
  for folder; do for file in "$source"/*; do [ ! -e "$folder/${file##*/}" ] || cp "$file" "$folder"; done; done
}
remove_atomically() { mv "$1" "$1.done"; rm -r "$1.done"; }
mark() { mkdir -p "${1%/*}"; : > "$1"; }

# await_boot ADDRESS SECONDS waits for the reboot that reboot_soon has scheduled.
await_boot() {
  end=$(($(date +%s) + $2))
  until said=$(remote "$1" 'test ! -e /run/shearpin.rebooting' 2>&1); do
    [ "$(date +%s)" -lt $end ] || fail "$1 has not come back from its reboot. $said"
    sleep 2
  done
}
