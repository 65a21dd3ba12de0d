# The record of changes, which shows whether an operator's folder is up to date.

show_history() { [ ! -e "$records/history" ] || cat "$records/history"; }
pack_record() { [ ! -e "$records/history" ] || tar -c -f - -C "$records" history folder; }

keep_record() {
  make_records
  make_scratch "$records"
  tar -x -o -m -f - -C "$files"
  sync "$files"/*
  mv "$files/folder" "$files/history" "$records"
  sync "$records"
}

stale="The folder is out of date, or this machine belongs to another cluster. Get a copy from whoever made the last change."

# check_unrecorded CAS URL... compares the folder's CAs and managers with those of a cluster that has
# no history yet. It then prints the nodes, or the configuration if no manager leads.
check_unrecorded() {
  [ -e cluster.yaml ] || fail "The machine has no manager. $stale"
  for ca in $1; do
    [ ! -e "$ca" ] || within "$ca" "$files/$ca" || fail "The folder lacks the CA in /etc/shearpin/$ca. $stale"
  done
  shift
  for url; do
    grep -q -F "$url" cluster.yaml || fail "The cluster has no manager at $url. $stale"
  done
  if nodes=$(timeout 20 shearpin nodes --json 2> /dev/null); then printf %s "$nodes"; else cat cluster.yaml; fi
}

# require_known FILE fails if the machine has that file, and standard input lacks one of its lines.
require_known() {
  if [ -e "$1" ] && grep -q -v -x -F -f - "$1"; then
    fail "The folder lacks the secret in $PWD/$1 on $(uname -n). $stale"
  fi
}
