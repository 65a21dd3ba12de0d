# helpers defines functions for commands that run on a machine.
helpers='
  fail() { echo "$1" >&2; exit 1; }
  # within A B succeeds if B has all certificates of A.
  within() { [ -s $1 ] && [ -s $2 ] && ! grep -q -v -x -F -f $2 $1; }
  # replace NAME... takes those files from $files that differ, if the services could start with them. It notes that $units must be restarted.
  replace() {
    changed=
    for name; do cmp -s $files/$name $name || changed="$changed $files/$name"; done
    [ -n "$changed" ] || return 0
    mkdir $files/trial; ln -s "$PWD"/* $files/trial; cp -p --remove-destination $changed $files/trial
    shearpin agent --check --config $files/trial/agent.yaml > /dev/null
    [ ! -e cluster.yaml ] || shearpin serve --check --config $files/trial/cluster.yaml > /dev/null
    rm -r $files/trial
    for unit in $units; do touch /run/$unit.outdated; done
    sync $changed; mv $changed .; sync .
  }
'

not_ready() { echo "$1 is not ready. No machine has been changed; fix this, and run the script again." >&2; exit 1; }

# inspect FOLDER ADDRESS COMMANDS is with_files for a check that comes before all changes.
inspect() {
  with_files "$1" "$2" "$helpers"'
    shearpin engine --help | grep -q -e --wait || fail "upgrade Shearpin first"
    [ -e agent.yaml ] || fail "it has not been set up"
    '"$3" || not_ready "$2"
}

# require_nodes NAME... stops the script if the cluster has a node that the script doesn't know, and would lock out. It also waits for a
# rebalance to end, which restarts would abort.
require_nodes() {
  nodes=$(on_manager 'shearpin wait --idle --timeout 1m > /dev/null && shearpin nodes --json') || not_ready "The cluster"
  for node in $(echo "$nodes" | grep -o '"name": *"[^"]*"' | cut -d '"' -f 4); do
    case " $* " in *" $node "*) ;; *) echo "The cluster has a node $node, but the folder has no such host." >&2; not_ready "The folder"; esac
  done
}

# await_etcd ADDRESS [URL...] waits until all members of etcd work, except those with these URLs.
await_etcd() {
  address=$1; shift
  on "$address" "set -f; except='$*'"'
    cd /etc/shearpin; end=$(($(date +%s) + 60))
    while [ $(date +%s) -lt $end ]; do
      members=$(shearpin etcd list --timeout 10s 2>&1) && ! echo "$members" | grep " down$" | grep -q -v -F "$(printf "%s \n" ${except:-://none})" && exit
      sleep 0.5
    done
    echo "$members" >&2; echo "Not all members of etcd work. Repair them, and run the script again." >&2; exit 1'
}

# restart_outdated ADDRESS UNIT... restarts those services that have started before their files were replaced.
restart_outdated() {
  address=$1; shift
  on "$address" "$lock; units='$*'"'
    for unit in $units; do [ ! -e /run/$unit.outdated ] || { systemctl try-restart $unit && rm /run/$unit.outdated; } || exit 1; done'
}

await_agents() { on_manager 'shearpin wait --idle --up > /dev/null'; }
