# Rolling restarts.

# operator/rolling.sh describes the marks.
show_marks() { [ ! -e "$records/rolling" ] || cat "$records/rolling"; }
keep_marks() {
  make_records
  printf '%s\n' "$1" > "$records/rolling.new"
  sync "$records/rolling.new"
  mv "$records/rolling.new" "$records/rolling"
  sync "$records"
}

# run_detached ID COMMAND runs a command once for each ID, and prints its output. The command outlives
# the connection, and keeps the lock until it ends; a daemon that it starts doesn't. The status is 3
# if the command has failed.
run_detached() {
  make_records
  log=$records/command.log result=$records/command.$1
  if [ -s "$result" ]; then
    echo "The command has already run here. Its output was:"
    cat "$log"
  else
    rm -f "$records"/command.*
    : > "$log"
    cd
    # With KillUserProcesses=yes, only a scope of its own outlives the login. The script is not an
    # argument, in which some versions of systemd-run would expand variables.
    shearpin_command=$2 shearpin_result=$result setsid systemd-run --quiet --scope sh >> "$log" 2>&1 << 'SCRIPT' &
      sh -ec "$shearpin_command" < /dev/null 9<&-
      echo $? > "$shearpin_result"
      sync "$shearpin_result"
SCRIPT
    exec 9<&-
    tail -n +1 -f --pid $! "$log" &
    wait
  fi
  if [ "$(cat "$result")" != 0 ]; then
    echo "The command has failed with the status $(cat "$result")." >&2
    exit 3
  fi
}

# skip_handover keeps the engine's next stop from asking for a handover. If the folder is read-only,
# it can't ask anyway.
skip_handover() { as_service touch /var/lib/shearpin-engine/stopping 2> /dev/null || true; }

# reboot_soon leaves time for ssh to return.
reboot_soon() {
  skip_handover
  touch /run/shearpin.rebooting
  systemd-run --quiet --on-active=2 --timer-property=AccuracySec=1ms systemctl reboot
}
