# These functions run as root on the cluster's machines, in /etc/shearpin. They are shell because a
# machine may have the previous release of Shearpin, or none.
set -e
export SHEARPIN_WAIT_VERBOSE=true
holder=/run/shearpin-machines.lock
records=/var/lib/shearpin-machines

fail() { echo "$1" >&2; exit 1; }
start() { systemctl --quiet enable --now "$@"; }
stop() { systemctl --quiet disable --now "$@"; }
as_service() { setpriv --reuid shearpin --regid shearpin --init-groups "$@"; }
make_records() { [ -d "$records" ] || mkdir -m 700 "$records"; }

# lock waits for the step of an interrupted run, which may still be going on.
lock() {
  [ -d /etc/shearpin ] || return 0
  cd /etc/shearpin
  exec 9< .
  if ! flock -w 2 9; then
    echo "  waiting: a step of an earlier run is still going on at $(uname -n)" >&2
    flock -w 900 9 || fail "another step is still running on this machine"
  fi
  require_lock
}

# spool reads all input before the lock is taken, so that a connection that has gone silent can't
# keep the lock.
spool() {
  input=$(mktemp /run/shearpin-input.XXXXXX)
  exec 7> "$input"
  exec 6< "$input"
  rm "$input"
  cat >&7
  exec <&6 6<&- 7>&-
}

# hold_lock RUN OPERATOR keeps other runs away while heartbeats arrive on standard input. A run that
# has lost its network keeps the lock for 20 s.
hold_lock() {
  if grep -q -s "^$1 " "$holder"; then
    echo shearpin-is-locked
    return
  fi
  umask 077
  exec 8>> "$holder"
  tries=0
  until flock -w 4 8; do
    other=$(cut -d ' ' -f 2- "$holder")
    tries=$((tries + 1))
    silence=$(($(date +%s) - $(stat -c %Y "$holder")))
    if [ "$silence" -lt 3 ] || [ "$tries" -ge 10 ]; then
      fail "Another command, of $other, is working on these machines: run this again when it has ended."
    fi
    echo "  waiting: the command of $other has gone silent, and its lock is about to expire"
  done
  echo "$1 $2" > "$holder"
  echo shearpin-is-locked
  while timeout 20 sh -c 'read -r beat'; do touch "$holder"; done
}

require_lock() {
  if [ -n "$run" ] && [ -s "$holder" ] && ! grep -q "^$run " "$holder"; then
    fail "this run has lost its lock to $(cut -d ' ' -f 2- "$holder")"
  fi
}

# make_scratch PARENT creates the folder $files, which is removed when the step ends.
make_scratch() {
  files=$(mktemp -d "$1/.new.XXXXXX")
  trap 'rm -r "$files"' EXIT
}

# receive unpacks files next to their final place, so that each can be replaced atomically. It
# ignores their owners, modes and times, which depend on how the operator's folder was copied.
receive() {
  make_scratch /etc/shearpin
  tar -x -o -m -f - -C "$files"
  share "$files"
}

# share FOLDER lets the services read everything in a folder, and keeps other users out.
share() {
  chgrp -R shearpin "$1"
  find "$1" -type d -exec chmod 2750 {} + -o -type f -exec chmod 640 {} +
}

# same FILE succeeds if the received file equals the installed one.
same() { cmp -s "$files/$1" "$1"; }

# has_key HASH... succeeds if the agent's key has one of these hashes.
has_key() { [ -e agent.key ] && echo "$*" | grep -q "$(sha256sum < agent.key | cut -c -64)"; }
