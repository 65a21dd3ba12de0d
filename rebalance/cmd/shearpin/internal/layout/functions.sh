set -e
down=

# on ADDRESS COMMAND runs a command on a machine. It fails if the machine stops answering.
on() { ssh -o ConnectTimeout=20 -o ServerAliveInterval=10 "root@$1" "$2"; }

# is_up ADDRESS fails if ssh can't log in to the machine. From then on, the machine counts as down.
is_up() {
  case "$down " in *" $1 "*) return 1; esac
  on "$1" true < /dev/null || { down="$down $1"; return 1; }
}

# if_up ADDRESS COMMAND... runs a command of this script, unless the machine is down.
if_up() {
  if is_up "$1"; then shift; "$@"; else echo "$1 is down, and was skipped." >&2; fi
}

# require_up REASON ADDRESS... stops the script if one of the machines is down.
require_up() {
  reason=$1; shift
  for address; do
    is_up "$address" || { echo "$address is down, and can't be skipped: $reason. Start it and run the script again, or retire it." >&2; exit 1; }
  done
}

# report_skipped ends a script that uses if_up.
report_skipped() {
  [ -z "$down" ] || echo "Done, except on the machines that are down:$down. Run the script again when they are back." >&2
}

# check FOLDER ADDRESS PROGRAM... fails unless the machine has the programs, and could run with the files. It changes nothing.
check() {
  folder=$1 address=$2; shift 2
  tar -c -f - -C "$folder" . | on "$address" "programs='$*'"'
    set -e; files=$(mktemp -d); trap "rm -r $files" EXIT; tar -x -o -f - -C $files; cd $files
    PATH=/usr/lib/shearpin:$PATH
    for program in $programs; do
      command -v $program > /dev/null || { echo "$program is not installed" >&2; exit 1; }
      [ $program != etcd ] || { echo "etcd Version: 3.6.5"; etcd --version | grep "^etcd Version"; } | sort -C -V ||
        { echo "etcd is older than 3.6.5: install the package shearpin-etcd" >&2; exit 1; }
    done
    getent group shearpin > /dev/null || { echo "the package of Shearpin is not installed" >&2; exit 1; }
    [ ! -e /etc/shearpin/ca.pem ] || cmp -s ca.pem /etc/shearpin/ca.pem || { echo "/etc/shearpin belongs to another cluster" >&2; exit 1; }
    shearpin agent --check > /dev/null
    [ ! -e cluster.yaml ] || shearpin serve --check > /dev/null' ||
    { echo "$address is not ready. No machine has been changed; fix this, and run the script again." >&2; exit 1; }
}

# start FOLDER ADDRESS UNIT... copies the files to /etc/shearpin, except where it has newer ones, and starts the services.
start() {
  folder=$1 address=$2; shift 2
  tar -c -f - -C "$folder" . | on "$address" "units='$*'"'
    set -e; cd /etc/shearpin; files=$(mktemp -d .new.XXXXXX); trap "rm -r $files" EXIT; tar -x -o -f - -C $files
    chgrp shearpin $files/*; mv -u $files/* .
    systemctl enable --now $units'
}
