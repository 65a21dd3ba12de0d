# Rolling restarts and upgrades.

# mark FILE records the progress of rolling work, and the command that continues it.
mark() { mkdir -p "${1%/*}"; printf %s "$repeat" > "${1%/*}/command"; : > "$1"; }

# run_command MARK ADDRESS COMMAND runs the operator's command. The file MARK names the attempt, so
# that a repeat gets its result. A failure that has been reported ends the attempt.
run_command() {
  [ -s "$1" ] || { mark "$1"; new_id > "$1"; }
  on "$2" "systemctl stop shearpin-engine; run_detached $(cat "$1") $(quote "$3")" || { [ $? != 3 ] || rm "$1"; exit 1; }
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
