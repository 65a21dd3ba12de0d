# under_way stops a script whose replacement has ended.
under_way() { [ -d "$replacement" ] || { echo "The CAs have already been replaced." >&2; exit "$1"; }; }

has_switched() { [ ! -e "$replacement/next" ] || { echo "The step --replace-ca switch comes first." >&2; exit 1; }; }

# The following functions take the ADDRESS of a machine, and the names of FILEs with CAs.

check_cluster() {
  address=$1; shift
  inspect "$replacement/both" "$address" "for ca in $*"'; do within $ca $files/$ca || fail "/etc/shearpin/$ca has a CA of another cluster"; done'
}

check_trust() {
  address=$1; shift
  inspect "$replacement/new" "$address" "for ca in $*"'; do
      within $files/$ca $ca || fail "it lacks the new CA: run the script of --replace-ca trust"
      [ $ca != etcd-ca.pem ] || [ ! -e /run/shearpin-etcd.outdated ] || cmp -s $files/$ca $ca ||
        fail "its etcd has not read the new CA: run the script of --replace-ca trust"
    done'
}

# trust_both leaves a machine alone that has dropped the old CAs.
trust_both() {
  address=$1; shift
  answer=$(on "$address" '! cmp -s - /etc/shearpin/ca.pem || echo dropped' < "$replacement/new/ca.pem")
  [ -n "$answer" ] || with_files "$replacement/both" "$address" "$helpers units=${2:+shearpin-etcd}; replace $*"
}

# trust_new has all services restarted, to end the connections that were opened with old certificates.
trust_new() {
  address=$1; shift
  with_files "$replacement/new" "$address" "$helpers units='shearpin-agent shearpin ${2:+shearpin-etcd}'; replace $*"
}

# The following functions take the FOLDER and ADDRESS of a machine, and the names of its certificates and keys.

switch_keys() {
  folder=$1 address=$2; shift 2
  with_files "$folder" "$address" "$helpers units=; replace $*; shearpin engine --wait > /dev/null"
}

check_keys() {
  folder=$1 address=$2; shift 2
  inspect "$folder" "$address" "for name in $*"'; do cmp -s $files/$name $name || fail "it lacks the new $name: run the script of --replace-ca switch"; done
    shearpin engine --wait > /dev/null'
}
