# Rolling restarts and upgrades.

# Each machine keeps the marks of its own progress, so that any operator can continue. Its record has
# a line for each mark, with the name and any content, then an empty line, and then the command that
# continues the work. The folder has a copy, with a file for each mark, which the steps test.

# for_marks HOST COMMAND... runs a command with the file of each of a host's marks.
for_marks() {
  stem=$kept/rolling/$1
  shift
  for file in "$stem".begun "$stem".attempt.* "$stem".restarted.* "$stem".done.*; do
    [ ! -e "$file" ] || "$@" "$file"
  done
}
print_mark() { echo "${1##*/} $(cat "$1")"; }

# copy_mark MARK [CONTENT] sets a mark in the folder only.
copy_mark() { mkdir -p "$kept/rolling"; printf %s "$2" > "$kept/rolling/$1"; }

# mark HOST ADDRESS MARK [COMMAND] sets a mark. A command that comes with it runs first, in the same
# login, because there may be no other before a reboot.
mark() {
  on "$2" "${4:+$4; }keep_marks $(quote "$(for_marks "$1" print_mark; printf '%s\n\n%s' "$3" "$repeat")")"
  copy_mark "$3"
  copy_mark command "$repeat"
}

# fetch_marks HOST ADDRESS replaces the folder's copy, unless the machine is down or has no record.
# A machine whose turn was interrupted has the latest command.
interrupted=''
fetch_marks() {
  is_up "$2" || return 0
  marks=$(on "$2" show_marks)
  [ -n "$marks" ] || return 0
  for_marks "$1" rm
  printf '%s\n' "$marks" | while read -r name content; do
    case $name in
      '') latest=$(cat); [ -n "$interrupted" ] || copy_mark command "$latest" ;;
      */*) ;;
      "$1".*) copy_mark "$name" "$content" ;;
    esac
  done
  [ ! -e "$kept/rolling/$1.begun" ] || interrupted=yes
}

# refuse_to_drop_work COMMAND fails if unfinished work does more than that restart would.
refuse_to_drop_work() {
  [ -s "$kept/rolling/command" ] || return 0
  unfinished=$(cat "$kept/rolling/command")
  case ${unfinished% --in-place} in "${1% --in-place}" | 'shearpin machines restart') return 0; esac
  say "Other work is unfinished, and this restart would drop it half done. To finish it, run: $unfinished"
  fail "To give it up instead, run: shearpin machines restart --abandon"
}

# tidy_marks HOST... removes what is left of work that another operator has finished.
tidy_marks() { [ -n "$(for host; do for_marks "$host" echo; done)" ] || rm -rf "$kept/rolling"; }

# clear_marks ADDRESS... ignores interruptions, because a repeat would do the cleared machines again.
clear_marks() {
  trap '' INT TERM
  for address; do
    if up_or_skipped "$address"; then on "$address" 'keep_marks none'; fi
  done
  rm -rf "$kept/rolling"
}

# run_command HOST ADDRESS MARK COMMAND runs the operator's command. The content of the mark names the
# attempt, so that a repeat gets its result. A failure that has been reported ends the attempt.
run_command() {
  [ -s "$kept/rolling/$3" ] || copy_mark "$3" "$(new_id)"
  mark "$1" "$2" "$1.begun"
  on "$2" "skip_handover; systemctl stop shearpin-engine; run_detached $(quote "$(cat "$kept/rolling/$3")") $(quote "$4")" || {
    [ $? != 3 ] || { rm "$kept/rolling/$3"; mark "$1" "$2" "$1.begun"; }
    exit 1
  }
}

# await_boot ADDRESS SECONDS waits for the reboot that reboot_soon has scheduled, which also ends
# the lock.
await_boot() {
  end=$(($(date +%s) + $2))
  until said=$(remote "$1" 'test ! -e /run/shearpin.rebooting' 2>&1); do
    [ "$(date +%s)" -lt "$end" ] || fail "$1 has not come back from its reboot. $said"
    sleep 2
  done
  hold "$1"
}
