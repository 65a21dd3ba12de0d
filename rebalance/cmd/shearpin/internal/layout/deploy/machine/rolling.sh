# Rolling restarts.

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
    # shellcheck disable=SC2016 # the inner shell expands its arguments
    setsid sh -c 'sh -ec "$1" 9<&-; echo $? > "$2"; sync "$2"' sh "$2" "$result" < /dev/null >> "$log" 2>&1 &
    exec 9<&-
    tail -n +1 -f --pid $! "$log" &
    wait
  fi
  if [ "$(cat "$result")" != 0 ]; then
    echo "The command has failed with the status $(cat "$result")." >&2
    exit 3
  fi
}

# reboot_soon leaves time for ssh to return.
reboot_soon() {
  touch /run/shearpin.rebooting
  systemd-run --quiet --on-active=2 --timer-property=AccuracySec=1ms systemctl reboot
}
