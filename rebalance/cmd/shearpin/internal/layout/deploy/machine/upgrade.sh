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

# release_of PROGRAM prints the program's release, such as 1.4, or nothing if it names none.
release_of() { "$1" --version | sed -n 's/^shearpin \([0-9][0-9]*\.[0-9][0-9]*\).*/\1/p'; }

package_release() {
  receive_package
  dpkg-deb --extract "$package" "$files/root"
  release_of "$files/root/usr/bin/shearpin"
}

is_installed() {
  receive_package
  dpkg-deb --extract "$package" "$files/root"
  cmp -s "$files/root/usr/bin/shearpin" "$(command -v shearpin)" || fail "The installed program is not the package's."
}

# may_follow A B succeeds if release B is A, or the next one. Only a table could say which minor
# release was the last before a new major one, so X.0 may follow any of them.
may_follow() {
  case $2 in "$1" | "${1%.*}.$((${1#*.} + 1))" | "$((${1%.*} + 1)).0") ;; *) return 1; esac
}

# require_neighbour reads a release from standard input, and compares it with the installed one.
require_neighbour() {
  new=$(cat)
  # An installed program that is missing or crashes names no release, and only a package can repair it.
  shearpin --version > /dev/null 2>&1 || [ $? -lt 126 ] || return 0
  old=$(release_of shearpin)
  if [ -n "$new" ] && [ -n "$old" ] && { may_follow "$old" "$new" || may_follow "$new" "$old"; }; then return; fi
  fail "This machine has release ${old:-0.7 or older}, and the package has ${new:-0.7 or older}. Install the releases in between first, one at a time."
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
