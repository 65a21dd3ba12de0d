# Installing another release. The package is on standard input.

receive_package() {
  make_records
  make_scratch "$records"
  package=$files/shearpin.deb
  cat > "$package"
  if ! dpkg-deb --contents "$package" > /dev/null || [ "$(dpkg-deb --field "$package" Package)" != shearpin ]; then
    fail "the file is not the package shearpin"
  fi
}

# check_release has the package's own program restore a copy of the store. That works with any
# release, although no package says which formats it can read.
check_release() {
  receive_package
  dpkg-deb --extract "$package" "$files/root"
  shearpin store backup "$files/backup" > /dev/null
  echo '{store: trial.db, control: {socket: trial.sock}, nodes: [{name: unused, addr: "127.0.0.1:1"}]}' > "$files/trial.yaml"
  "$files/root/usr/bin/shearpin" store restore --config "$files/trial.yaml" "$files/backup" > /dev/null ||
    fail "The release in this package can't read the cluster's store, so no manager could lead. --force installs it anyway."
}

# is_store_too_new succeeds if no manager leads, and this one has just refused the store's format.
is_store_too_new() {
  journalctl --unit shearpin --since -2min | grep -q 'has schema version' && ! timeout 20 shearpin nodes > /dev/null 2>&1
}

# check_accepted COMMAND FILE fails if only the installed release accepts a configuration. A service
# that can't start would also block the upgrade that undoes the mistake.
check_accepted() {
  if [ -e "$2" ] && shearpin "$1" --check --config "$2" > /dev/null 2>&1; then
    "$files/root/usr/bin/shearpin" "$1" --check --config "$2" > "$files/log" 2>&1 ||
      fail "The release in this package refuses $PWD/$2. Correct that on all machines: $(cat "$files/log")"
  fi
}

# upgrade [--force] holds its output back, so that a lost connection can't interrupt dpkg.
upgrade() {
  receive_package
  if [ "$1" != --force ]; then
    dpkg-deb --extract "$package" "$files/root"
    check_accepted serve cluster.yaml
    check_accepted agent agent.yaml
  fi
  systemd-run --quiet --scope dpkg --force-confold --install "$package" > "$files/log" 2>&1 || fail "$(cat "$files/log")"
  systemctl try-restart shearpin-agent shearpin
  shearpin --version
}
