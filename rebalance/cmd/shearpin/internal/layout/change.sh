old=

# set_aside defines a function for a machine, which moves what a folder has into a new hidden folder inside it. No data is ever deleted.
set_aside='set_aside() { set -- "$1" "$1"/*; [ ! -e "$2" ] || { aside=$(mktemp -d "$1/.retired.XXXXXX"); shift; mv "$@" "$aside"; }; }'

# require_latest FILE stops a script that a later one has replaced. Its names and addresses may belong to other machines by now.
require_latest() {
  grep -q "$change" "$1" || { echo "The machines have been changed since this script was written. Run the latest script." >&2; exit 1; }
}

require_release() {
  on "$1" 'shearpin relist --help > /dev/null 2>&1' || { echo "Upgrade Shearpin on $1 first. No machine has been changed." >&2; exit 1; }
}

# has_files FOLDER ADDRESS fails unless the machine has been given the files. If it doesn't answer, the script stops.
has_files() {
  answer=$(on "$2" '! cmp -s - /etc/shearpin/agent.key || echo yes' < "$1/agent.key") || exit 1
  [ "$answer" = yes ]
}

# if_retired ADDRESS KEY COMMAND... runs a command of this script if the retired machine is still at its address.
if_retired() {
  is_up "$1" || { echo "$1 is down, and was skipped. Make sure that its services never start again." >&2; return; }
  answer=$(on "$1" '[ ! -e /etc/shearpin/agent.key ] || sha256sum < /etc/shearpin/agent.key')
  case $answer in "$2 "*) shift 2; "$@"; esac
}

clear_machine() {
  on "$1" "$lock; $set_aside"'
    systemctl --quiet disable --now shearpin shearpin-etcd shearpin-agent shearpin-engine
    for folder in /var/lib/shearpin /var/lib/shearpin-etcd /var/lib/shearpin-agent /var/lib/shearpin-engine /etc/shearpin; do set_aside $folder; done'
  echo "$1 is retired. Its old files are in /etc/shearpin/.retired.* and /var/lib/shearpin*/.retired.*"
}

enable() { on "$1" "systemctl --quiet enable --now $2"; }
await_managers() { on_manager 'shearpin wait --managers'; }
retire_nodes() { on_manager "shearpin nodes retire $*"; }
restart_manager() { on "$1" 'systemctl --quiet enable shearpin && systemctl restart shearpin'; }

add_learner() { on "$1" "$lock; cd /etc/shearpin; shearpin etcd join"; }
promote_learner() { on "$1" 'cd /etc/shearpin && shearpin etcd promote'; }
remove_members() { ! uses_etcd || on_manager "set -f; shearpin etcd remove $*"; }

# list_managers FOLDER ADDRESS NODE... is list_nodes for a change of managers. It takes effect when the manager restarts.
list_managers() {
  folder=$1 address=$2; shift 2
  with_files "$folder" "$address" "nodes='$*'"'
    shearpin relist --managers $files/cluster.yaml cluster.yaml $nodes
    [ ! -e etcd.yaml ] || shearpin relist --managers $files/etcd.yaml etcd.yaml
    mv $files/control.pem .'
}

# uses_etcd fails if the manager's store is in a file, and waits if it is being moved. If its machine doesn't answer, the script stops.
uses_etcd() {
  answer=$(on "$manager" "$lock; sed -n 's/^etcd:.*/yes/p' /etc/shearpin/cluster.yaml") || exit 1
  [ "$answer" = yes ]
}

# clear_etcd FOLDER ADDRESS prepares a member for a new etcd.
clear_etcd() {
  with_files "$1" "$2" "$set_aside"'
    systemctl --quiet disable --now shearpin-etcd; set_aside /var/lib/shearpin-etcd; mv $files/etcd* .'
}

# move_store FOLDER moves the store into etcd. It counts as moved once cluster.yaml is replaced. The manager is started again even if this fails.
move_store() {
  with_files "$1" "$manager" '
    trap "" HUP PIPE; trap "rm -rf $files cluster.new.yaml; systemctl start shearpin" EXIT
    cp -p cluster.yaml cluster.new.yaml; shearpin relist --managers $files/cluster.yaml cluster.new.yaml
    shearpin etcd promote --config cluster.new.yaml
    systemctl start shearpin; shearpin wait --idle > /dev/null
    shearpin maintenance on --for 2m --reason "the store moves into etcd" > /dev/null
    shearpin store backup $files/backup > /dev/null
    systemctl stop shearpin
    shearpin store restore --config cluster.new.yaml $files/backup > /dev/null
    mv cluster.new.yaml cluster.yaml; sync cluster.yaml .
    systemctl start shearpin; shearpin wait --idle > /dev/null; shearpin maintenance off > /dev/null'
}

# take_store ADDRESS NODE stops the only manager, and copies its store to the new one, unless that has a store. The new configuration gets the old node
# for now, because a manager refuses a store that has none of its nodes.
take_store() {
  on "$1" 'systemctl --quiet disable --now shearpin'
  answer=$(on "$1" 'ls /var/lib/shearpin')
  case $answer in *shearpin.db*) ;; *) return 0; esac
  on "$1" 'tar -c -f - -C /etc/shearpin cluster.yaml -C /var/lib/shearpin shearpin.db' | on "$manager" "node=$2"'
    set -e; cd /var/lib/shearpin; files=$(mktemp -d .new.XXXXXX); trap "rm -r $files" EXIT; tar -x -f - -C $files
    shearpin relist $files/cluster.yaml /etc/shearpin/cluster.yaml $node
    sync $files/shearpin.db; [ -e shearpin.db ] || mv $files/shearpin.db .'
}

start_only_manager() {
  on "$manager" 'test -e /var/lib/shearpin/shearpin.db' ||
    { echo "$manager has no store. Restore it there (runbooks.md, \"The only manager is lost\"), and run the script again." >&2; exit 1; }
  enable "$manager" shearpin
}
