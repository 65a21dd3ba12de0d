# These functions run on the cluster's machines. They are shell because a machine may have an earlier release of Shearpin, or none.
set -e
fail() { echo "$1" >&2; exit 1; }

# lock waits for the step of an interrupted run, which may still be going on.
lock() { [ ! -d /etc/shearpin ] || { cd /etc/shearpin; exec 9< .; flock -w 900 9 || fail "another step is still running on this machine"; }; }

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
  for node in $(echo "$nodes" | grep -o '"name": *"[^"]*"' | cut -d '"' -f 4); do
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

# reboot_soon leaves time for ssh to return.
reboot_soon() { touch /run/shearpin.rebooting; systemd-run --quiet --on-active=2 --timer-property=AccuracySec=1ms systemctl reboot; }
