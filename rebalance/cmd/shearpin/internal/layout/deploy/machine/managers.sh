# The managers' lists of machines, their store, and etcd.

retire_nodes() { shearpin nodes retire "$@" --allow-down; }

list_nodes() {
  shearpin relist "$files/cluster.yaml" cluster.yaml "$@"
  if systemctl --quiet is-active shearpin; then systemctl reload shearpin; fi
}

list_managers() {
  list_members "$@"
  mv "$files/control.pem" .
}

list_members() {
  shearpin relist --managers "$files/cluster.yaml" cluster.yaml "$@"
  [ ! -e etcd.yaml ] || shearpin relist --managers "$files/etcd.yaml" etcd.yaml
}

uses_etcd() { grep -q ^etcd: cluster.yaml; }
etcd_version() { etcd --version | sed -n 's/^etcd Version: //p'; }

# An existing member runs the etcd that it began with.
member_version() {
  [ ! -e /var/lib/shearpin-etcd/packaged ] || PATH=/usr/lib/shearpin:$PATH
  etcd_version | cut -d . -f 1,2
}

# require_etcd VERSION checks the etcd of a new member, which is the packaged one if there is one.
require_etcd() {
  [ -n "$1" ] || fail "the version of the other members of etcd is unknown"
  PATH=/usr/lib/shearpin:$PATH
  printf '%s\n' "$1" "$(etcd_version)" | sort -C -V ||
    fail "etcd is missing or older than $1: install the package shearpin-etcd"
}

check_member() {
  as_service shearpin etcd join --check --config "$files/cluster.yaml"
}

# await_etcd URL... waits until all members of etcd work, except those with these URLs.
await_etcd() {
  excepted=$(printf '%s \n' ://none "$@")
  end=$(($(date +%s) + 60))
  until members=$(shearpin etcd list --timeout 10s 2>&1) && ! echo "$members" | grep " down$" | grep -q -v -F "$excepted"; do
    if [ "$(date +%s)" -ge "$end" ]; then
      echo "$members" >&2
      fail "Not all members of etcd work."
    fi
    sleep 0.5
  done
}

# move_store moves the store into etcd. It counts as moved once cluster.yaml is replaced. The manager
# is started again even if this fails.
move_store() {
  trap "" HUP PIPE
  trap 'rm -rf "$files" cluster.new.yaml; systemctl start shearpin' EXIT
  cp -p cluster.yaml cluster.new.yaml
  shearpin relist --managers "$files/cluster.yaml" cluster.new.yaml
  shearpin etcd promote --config cluster.new.yaml

  systemctl start shearpin
  shearpin wait --idle
  shearpin maintenance on --for 2m --reason "the store moves into etcd"
  shearpin store backup "$files/backup"
  systemctl stop shearpin

  shearpin store restore --config cluster.new.yaml "$files/backup"
  mv cluster.new.yaml cluster.yaml
  sync cluster.yaml .
  systemctl start shearpin
  shearpin wait --idle
  shearpin maintenance off
}

# take_store NODE keeps a store that is already there. It lists the old node for now, because a
# manager refuses a store that has none of its nodes.
take_store() {
  make_scratch /var/lib/shearpin
  tar -x -f - -C "$files"
  shearpin relist "$files/cluster.yaml" cluster.yaml "$1"
  sync "$files/shearpin.db"
  [ -e /var/lib/shearpin/shearpin.db ] || mv "$files/shearpin.db" /var/lib/shearpin
}

# retire_managers adds the certificates on standard input to those of the retired managers, each once.
retire_managers() {
  make_scratch /etc/shearpin
  list=retired-managers.pem
  { [ ! -e "$list" ] || cat "$list"; cat; } > "$files/all"
  awk '{ pem = pem $0 "\n" } /^-----END/ { if (!seen[pem]++) printf "%s", pem; pem = "" }' "$files/all" > "$files/$list"
  [ -s "$files/$list" ] || return 0
  share "$files"
  sync "$files/$list"
  mv "$files/$list" .
}
