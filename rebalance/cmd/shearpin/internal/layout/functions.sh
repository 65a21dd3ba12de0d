set -e
down= change= retired_keys=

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

# choose_manager ADDRESS... picks the first manager's machine that is up, for on_manager.
choose_manager() {
  for manager; do if is_up "$manager"; then return; fi; done
  echo "No manager's machine is up." >&2; exit 1
}

on_manager() { on "$manager" "cd /etc/shearpin && $1"; }
await_idle() { on_manager 'shearpin wait --idle > /dev/null'; }

# rebalance doesn't wait for health, because the new node may be what a cluster needs to rebuild its replicas.
rebalance() { on_manager 'shearpin wait --idle --up > /dev/null && shearpin rebalance'; }

# lock begins commands for a machine. It waits for those of an interrupted script, which may still be running.
lock='set -e; if [ -d /etc/shearpin ]; then exec 9< /etc/shearpin; flock -w 900 9; fi'

# with_files FOLDER ADDRESS COMMANDS runs commands in /etc/shearpin, with a temporary copy of the folder in $files.
with_files() {
  tar -c -f - -C "$1" . | on "$2" "$lock"'; cd /etc/shearpin
    files=$(mktemp -d .new.XXXXXX); trap "rm -r $files" EXIT; tar -x -o -f - -C $files; chgrp shearpin $files/*
    '"$3"
}

# check FOLDER ADDRESS PROGRAM... fails unless the machine has the programs, and could run with the files. It changes nothing.
check() {
  folder=$1 address=$2; shift 2
  tar -c -f - -C "$folder" . | on "$address" "$lock; programs='$*' change=$change retired_keys=$retired_keys"'
    files=$(mktemp -d); trap "rm -r $files" EXIT; tar -x -o -f - -C $files; cd $files
    PATH=/usr/lib/shearpin:$PATH
    for program in $programs; do
      command -v $program > /dev/null || { echo "$program is not installed" >&2; exit 1; }
      [ $program != etcd ] || { echo "etcd Version: 3.6.5"; etcd --version | grep "^etcd Version"; } | sort -C -V ||
        { echo "etcd is older than 3.6.5: install the package shearpin-etcd" >&2; exit 1; }
    done
    getent group shearpin > /dev/null || { echo "the package of Shearpin is not installed" >&2; exit 1; }
    [ ! -e /etc/shearpin/ca.pem ] || cmp -s ca.pem /etc/shearpin/ca.pem || { echo "/etc/shearpin belongs to another cluster" >&2; exit 1; }
    if [ -e /etc/shearpin/agent.key ] && ! cmp -s agent.key /etc/shearpin/agent.key; then
      key=$(sha256sum < /etc/shearpin/agent.key)
      case $retired_keys in *${key%% *}*) exit 0; esac # the old node is still there, and --check would refuse its state
      echo "/etc/shearpin belongs to another node. If that was retired, stop its services, and empty /etc/shearpin and /var/lib/shearpin*" >&2; exit 1
    fi
    [ ! -e etcd.yaml ] || [ -n "$change" ] || ! shearpin etcd --help > /dev/null 2>&1 || shearpin etcd join --check
    shearpin agent --check > /dev/null
    [ -z "$change" ] || [ ! -e /etc/shearpin/cluster.yaml ] || exit 0 # a manager keeps its own configuration
    [ ! -e cluster.yaml ] || shearpin serve --check > /dev/null' ||
    { echo "$address is not ready. No machine has been changed; fix this, and run the script again." >&2; exit 1; }
}

# start FOLDER ADDRESS UNIT... copies the files to /etc/shearpin, except where it has newer ones, and starts the services.
start() {
  folder=$1 address=$2; shift 2
  with_files "$folder" "$address" "units='$*'"'
    ! grep -qs ^initial-cluster-state etcd.yaml || rm $files/etcd.yaml # the member is joining
    mv -u $files/* .
    systemctl --quiet enable --now $units'
}

# renew FOLDER ADDRESS replaces the certificates, each as a whole. It refuses if the folder has moved on to other CAs or keys.
renew() {
  [ ! -d "$1/../_private/replacement" ] || { echo "The CAs are being replaced, which renews all certificates: finish that instead." >&2; exit 1; }
  with_files "$1" "$2" "address=$2"'
    cmp -s $files/agent.key agent.key || { echo "$address has other keys than its folder, so the certificates would not fit." >&2; exit 1; }
    sync $files/*.pem; mv $files/*.pem .'
}

# list_nodes FOLDER ADDRESS NODE... updates the entries of these nodes in a manager's cluster.yaml.
list_nodes() {
  folder=$1 address=$2; shift 2
  with_files "$folder" "$address" "nodes='$*'"'
    shearpin relist --help > /dev/null 2>&1 || { echo "This machine has an earlier release: add $nodes to its cluster.yaml yourself." >&2; exit; }
    shearpin relist $files/cluster.yaml cluster.yaml $nodes
    ! systemctl --quiet is-active shearpin || systemctl reload shearpin'
}
