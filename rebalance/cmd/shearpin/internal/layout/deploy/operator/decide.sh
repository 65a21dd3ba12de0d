# Steps that have to understand JSON or YAML. The machines only print it, and the operator's own
# Shearpin decides, because theirs may be older.

# check_nodes ARGUMENTS... fails if $nodes has a node that the folder lacks.
check_nodes() { printf %s "$nodes" | own_shearpin machines step check-nodes "$@"; }

# require_nodes NAME... fails if the cluster has other nodes. It also waits for a rebalance to end,
# which restarts would abort.
require_nodes() {
  nodes=$(on_manager 'shearpin wait --idle --timeout 1m > /dev/null; shearpin nodes --json')
  check_nodes "$@"
}

# had_backups ADDRESS prints yes or no.
had_backups() {
  on "$1" 'shearpin wait --idle > /dev/null; shearpin status --json' | own_shearpin machines step had-backups
}

# try_donor ADDRESS TEST makes a machine the one that others inherit from, unless one has been found.
try_donor() {
  if [ -z "$donor" ] && is_up "$1" && says_yes on "$1" "if $2; then echo yes; else echo no; fi"; then donor=$1; fi
}

# send_inherited NAME ADDRESS COMMAND is like send for the folder of a host, but with the donor's
# settings. These pass through a pipe, which keeps other operators' tokens out of the folder.
send_inherited() {
  if [ -z "$donor" ]; then
    say "warning: no machine is left to inherit from, so $1 gets the settings in $folder/$1."
    send "$folder/$1" "$2" "$3"
    return
  fi
  named=$(on "$donor" pack_settings | own_shearpin machines step inherit --folder "$folder" "$1" --list)
  on "$donor" "pack_settings $named" | own_shearpin machines step inherit --folder "$folder" "$1" |
    feed "$2" "receive; test -e \"\$files/agent.yaml\"; $3"
}
