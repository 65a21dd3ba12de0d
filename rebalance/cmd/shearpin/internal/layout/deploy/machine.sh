# These functions run on the cluster's machines. They are shell because a machine may have an earlier release of Shearpin, or none.
set -e
export SHEARPIN_WAIT_VERBOSE=true
holder=/run/shearpin-machines.lock records=/var/lib/shearpin-machines
fail() { echo "$1" >&2; exit 1; }

# lock waits for the step of an interrupted run, which may still be going on.
lock() {
  [ -d /etc/shearpin ] || return 0
  cd /etc/shearpin; exec 9< .
  flock -w 2 9 || { echo "  waiting: a step of an earlier run is still going on at $(uname -n)" >&2; flock -w 900 9; } ||
    fail "another step is still running on this machine"
  require_lock
}

# spool reads all input before the lock is taken, so that a connection that has gone silent can't keep the lock.
spool() { input=$(mktemp /run/shearpin-input.XXXXXX); exec 7> $input 6< $input; rm $input; cat >&7; exec <&6 6<&- 7>&-; }

# hold_lock RUN OPERATOR keeps other runs away while heartbeats arrive on standard input. A run that has lost its network keeps the lock for 20 s.
hold_lock() {
  if grep -q -s "^$1 " $holder; then echo shearpin-is-locked; return; fi
  umask 077; exec 8>> $holder; tries=0
  until flock -w 4 8; do
    other=$(cut -d ' ' -f 2- $holder) tries=$((tries + 1))
    [ $(($(date +%s) - $(stat -c %Y $holder))) -ge 3 ] && [ $tries -lt 10 ] ||
      fail "Another command, of $other, is working on these machines: run this again when it has ended."
    echo "  waiting: the command of $other has gone silent, and its lock is about to expire"
  done
  echo "$1 $2" > $holder; echo shearpin-is-locked
  while timeout 20 sh -c 'read -r beat'; do touch $holder; done
}
require_lock() { [ -z "$run" ] || [ ! -s $holder ] || grep -q "^$run " $holder || fail "this run has lost its lock to $(cut -d ' ' -f 2- $holder)"; }

show_history() { [ ! -e $records/history ] || cat $records/history; }
pack_record() { [ ! -e $records/history ] || tar -c -f - -C $records history folder; }
keep_record() {
  mkdir -p -m 700 $records; files=$(mktemp -d $records/.new.XXXXXX); trap 'rm -r $files' EXIT
  tar -x -o -f - -C $files; sync $files/*; mv $files/folder $files/history $records; sync $records
}

stale="The folder is out of date, or this machine belongs to another cluster. Get a copy from whoever made the last change."

# check_unrecorded CAS MANAGERS ADDRESSES NODE... compares the folder with a cluster that has no history yet. ADDRESSES may be empty.
check_unrecorded() {
  set -f # an IPv6 address has brackets
  [ -e cluster.yaml ] || fail "The machine has no manager. $stale"
  for ca in $1; do [ ! -e $ca ] || within $ca $files/$ca || fail "The folder lacks the CA in /etc/shearpin/$ca. $stale"; done
  for url in $2; do grep -q -F "$url" cluster.yaml || fail "The cluster has no manager at $url. $stale"; done
  addresses=$3 source="the cluster"; shift 3
  nodes=$(timeout 20 shearpin nodes --json 2> /dev/null) || nodes=$(sed 's/#.*//' cluster.yaml) source=$PWD/cluster.yaml # there may be no leader to ask
  for node in $(printf %s "$nodes" | node_names); do
    case " $* " in *" $node "*) ;; *) fail "The folder lacks the node $node. $stale"; esac
  done
  [ -z "$addresses" ] || for address in $(printf %s "$nodes" | node_addresses); do
    case " $addresses " in *" $address "*) ;; *) fail "The folder lacks the machine $address, which $source lists. $stale"; esac
  done
}
node_addresses() { tr -d "\"'[]" | grep -o '\baddr: *[^ ,}]*' | sed 's/^addr: *//; s/:[^:]*$//'; }

# require_known FILE fails if the machine has that file, and standard input lacks one of its lines.
require_known() { [ ! -e $1 ] || ! grep -q -v -x -F -f - $1 || fail "The folder lacks the secret in $PWD/$1 on $(uname -n). $stale"; }
node_names() { grep -o '"name": *"[^"]*"' | cut -d '"' -f 4; }

# receive unpacks files next to their final place, so that each can be replaced atomically.
receive() { files=$(mktemp -d /etc/shearpin/.new.XXXXXX); trap 'rm -r $files' EXIT; tar -x -o -f - -C $files; chgrp shearpin $files/*; }

same() { cmp -s $files/$1 $1; }
has_key() { [ -e agent.key ] && echo "$*" | grep -q "$(sha256sum < agent.key | cut -c -64)"; }
uses_etcd() { grep -q ^etcd: cluster.yaml; }
start() { systemctl --quiet enable --now "$@"; }
stop() { systemctl --quiet disable --now "$@"; }

# set_aside FOLDER moves the contents of a folder into a new hidden folder inside it. No data is ever deleted.
set_aside() { set -- "$1" "$1"/*; [ ! -e "$2" ] || { aside=$(mktemp -d "$1/.retired.XXXXXX"); shift; mv "$@" "$aside"; }; }

require_package() {
  for program in systemctl shearpin; do command -v $program > /dev/null || fail "$program is not installed"; done
  getent group shearpin > /dev/null || fail "the package of Shearpin is not installed"
}

# A new member runs the packaged etcd if there is one, and an existing member the one that it began with.
etcd_version() { etcd --version | sed -n 's/^etcd Version: //p'; }
member_version() { [ ! -e /var/lib/shearpin-etcd/packaged ] || PATH=/usr/lib/shearpin:$PATH; etcd_version | cut -d . -f 1,2; }
require_etcd() {
  [ -n "$1" ] || fail "the version of the other members of etcd is unknown"
  PATH=/usr/lib/shearpin:$PATH
  printf '%s\n' "$1" "$(etcd_version)" | sort -C -V ||
    fail "etcd is missing or older than $1: install the package shearpin-etcd"
}

# check_files KEY... fails if the machine is in use, except by a retired node with one of these keys, whose state --check would refuse.
check_files() {
  [ ! -e ca.pem ] || same ca.pem || fail "/etc/shearpin belongs to another cluster"
  ! has_key "$@" || exit 0
  [ ! -e agent.key ] || same agent.key ||
    fail "/etc/shearpin belongs to another node. If that was retired, stop its services, and empty /etc/shearpin and /var/lib/shearpin*"
  shearpin agent --check --config $files/agent.yaml > /dev/null
}
check_manager() { [ ! -e $1/cluster.yaml ] || shearpin serve --check --config $1/cluster.yaml > /dev/null; }
check_member() { ! shearpin etcd --help > /dev/null 2>&1 || shearpin etcd join --check --config $files/cluster.yaml; }

# install_files keeps files that are newer on the machine, where the operator may have edited them, and the etcd.yaml of a joining member.
install_files() { ! grep -qs ^initial-cluster-state etcd.yaml || rm $files/etcd.yaml; mv -u $files/* .; }

clear_machine() {
  stop shearpin shearpin-etcd shearpin-agent shearpin-engine
  for folder in /var/lib/shearpin /var/lib/shearpin-etcd /var/lib/shearpin-agent /var/lib/shearpin-engine /etc/shearpin; do set_aside $folder; done
  echo "$1 is retired. Its old files are in /etc/shearpin/.retired.* and /var/lib/shearpin*/.retired.*"
}

# The backup timers move with the operator's changes to their units.
timers() { ls /etc/systemd/system/timers.target.wants 2> /dev/null | grep '^shearpin-backup.*\.timer$'; }
has_timers() { timers > /dev/null; }
pack_timers() { cd /etc/systemd/system; tar -c -f - $(ls -d shearpin-backup* timers.target.wants/shearpin-backup*.timer 2> /dev/null); }
take_timers() { tar -x --skip-old-files -f - -C /etc/systemd/system; systemctl daemon-reload; start $(timers); }
had_backups() {
  shearpin wait --idle > /dev/null && status=$(shearpin status --json | tr -d ' \n') && [ -n "$status" ] || fail "no manager says whether there were backups"
  printf %s "$status" | grep -q '"backup":{[^}]*"completed"'
}

can_relist() { shearpin relist --help > /dev/null 2>&1; }
list_nodes() {
  can_relist || { echo "This machine has an earlier release: add $* to its cluster.yaml yourself." >&2; exit; }
  shearpin relist $files/cluster.yaml cluster.yaml "$@"
  ! systemctl --quiet is-active shearpin || systemctl reload shearpin
}
list_managers() {
  shearpin relist --managers $files/cluster.yaml cluster.yaml "$@"
  [ ! -e etcd.yaml ] || shearpin relist --managers $files/etcd.yaml etcd.yaml
  mv $files/control.pem .
}

# move_store moves the store into etcd. It counts as moved once cluster.yaml is replaced. The manager is started again even if this fails.
move_store() {
  trap "" HUP PIPE; trap 'rm -rf $files cluster.new.yaml; systemctl start shearpin' EXIT
  cp -p cluster.yaml cluster.new.yaml; shearpin relist --managers $files/cluster.yaml cluster.new.yaml
  shearpin etcd promote --config cluster.new.yaml
  systemctl start shearpin; shearpin wait --idle
  shearpin maintenance on --for 2m --reason "the store moves into etcd"
  shearpin store backup $files/backup
  systemctl stop shearpin
  shearpin store restore --config cluster.new.yaml $files/backup
  mv cluster.new.yaml cluster.yaml; sync cluster.yaml .
  systemctl start shearpin; shearpin wait --idle; shearpin maintenance off
}

# take_store NODE keeps a store that is already there. It lists the old node for now, because a manager refuses a store that has none of its nodes.
take_store() {
  cd /var/lib/shearpin; files=$(mktemp -d .new.XXXXXX); trap 'rm -r $files' EXIT; tar -x -f - -C $files
  shearpin relist $files/cluster.yaml /etc/shearpin/cluster.yaml $1
  sync $files/shearpin.db; [ -e shearpin.db ] || mv $files/shearpin.db .
}

# require_nodes NAME... fails if the cluster has other nodes. It also waits for a rebalance to end, which restarts would abort.
require_nodes() {
  shearpin wait --idle --timeout 1m > /dev/null; nodes=$(shearpin nodes --json)
  for node in $(printf %s "$nodes" | node_names); do
    case " $* " in *" $node "*) ;; *) fail "The cluster has a node $node, but the folder has no such host."; esac
  done
}

# await_etcd URL... waits until all members of etcd work, except those with these URLs.
await_etcd() {
  end=$(($(date +%s) + 60))
  until members=$(shearpin etcd list --timeout 10s 2>&1) && ! echo "$members" | grep " down$" | grep -q -v -F "$(printf '%s \n' ://none "$@")"; do
    [ $(date +%s) -lt $end ] || { echo "$members" >&2; fail "Not all members of etcd work."; }
    sleep 0.5
  done
}

# replace UNITS FILE... installs those files that differ, if the services could start with them, and marks the units for restart_outdated.
replace() {
  units=$1 changed=; shift
  for name; do same $name || changed="$changed $files/$name"; done
  [ -n "$changed" ] || return 0
  mkdir $files/trial; ln -s "$PWD"/* $files/trial; cp -p --remove-destination $changed $files/trial
  shearpin agent --check --config $files/trial/agent.yaml > /dev/null; check_manager $files/trial
  for unit in $units; do touch /run/$unit.outdated; done
  sync $changed; mv $changed .; sync .
}
restart_outdated() { for unit; do [ ! -e /run/$unit.outdated ] || { systemctl try-restart $unit; rm /run/$unit.outdated; }; done; }
await_engine() { shearpin engine --wait "$@" > /dev/null; }
require_node() { shearpin engine --help | grep -q -e --wait || fail "upgrade Shearpin first"; [ -e agent.yaml ] || fail "it has not been set up"; }

# within A B succeeds if B has all certificates of A.
within() { [ -s $1 ] && [ -s $2 ] && ! grep -q -v -x -F -f $2 $1; }
check_cluster() { for ca; do within $ca $files/$ca || fail "/etc/shearpin/$ca has a CA of another cluster"; done; }
check_keys() { for name; do same $name || fail "it lacks the new $name: run shearpin machines replace-ca switch"; done; }
check_trust() {
  for ca; do within $files/$ca $ca || fail "it lacks the new CA: run shearpin machines replace-ca trust"; done
  [ $ca != etcd-ca.pem ] || [ ! -e /run/shearpin-etcd.outdated ] || same $ca || fail "its etcd has not read the new CA: run shearpin machines replace-ca trust"
}

# While an engine accepts two passwords, the one that is not in use is in second.password.
second='  second_password_file: second.password'
check_password() {
  grep -q '[ {]password_file: password\b' agent.yaml && grep -q '^daemon: *$' agent.yaml || fail "agent.yaml must name the password and the daemon as init writes them"
  ! grep second_password_file agent.yaml | grep -q -v -x "$second" || fail "agent.yaml already has a second password"
  shearpin agent --check > /dev/null
}
add_second_password() {
  mv $files/password $files/second.password; replace "" second.password
  grep -q second_password_file agent.yaml || sed -i "s/^daemon: *$/&\n$second/" agent.yaml; sync agent.yaml .
}
use_secrets() {
  same password || { cp -p password $files/second.password; set -- second.password "$@"; }
  replace "shearpin-agent shearpin" "$@"
}
drop_second_password() {
  sed -i "/^$second$/d" agent.yaml; sync agent.yaml .
  systemctl reload shearpin-agent; await_engine --former-password-file second.password; rm second.password
}

# upgrade installs the package on standard input. Its output is held back, so that a lost connection can't interrupt dpkg.
upgrade() {
  package=$(mktemp); trap 'rm $package' EXIT; cat > $package
  dpkg-deb --contents $package > /dev/null && [ "$(dpkg-deb --field $package Package)" = shearpin ] || fail "the file is not the package shearpin"
  said=$(dpkg --install $package 2>&1) || fail "$said"
  systemctl try-restart shearpin-agent shearpin; shearpin --version
}

# run_detached ID COMMAND runs a command once for each ID, and prints its output. The command outlives the connection, and keeps the lock until it ends; a
# daemon that it starts doesn't. The status is 3 if the command has failed.
run_detached() {
  mkdir -p -m 700 $records; log=$records/command.log result=$records/command.$1
  if [ -s $result ]; then
    echo "The command has already run here. Its output was:"; cat $log
  else
    rm -f $records/command.*; : > $log; cd
    setsid sh -c 'sh -ec "$1" 9<&-; echo $? > $2; sync $2' sh "$2" $result < /dev/null >> $log 2>&1 &
    exec 9<&-; tail -n +1 -f --pid $! $log & wait
  fi
  [ "$(cat $result)" = 0 ] || { echo "The command has failed with the status $(cat $result)." >&2; exit 3; }
}

# reboot_soon leaves time for ssh to return.
reboot_soon() { touch /run/shearpin.rebooting; systemd-run --quiet --on-active=2 --timer-property=AccuracySec=1ms systemctl reboot; }
