# Replacing certificates, CAs, the password and the tokens.

require_node() {
  [ -e agent.yaml ] || fail "it has not been set up"
}

await_engine() { shearpin engine --wait "$@" > /dev/null; }

renew_certificates() {
  same agent.key || fail "it has other keys than its folder, so the certificates would not fit"
  sync "$files"/*.pem
  mv "$files"/*.pem .
}

# replace UNITS FILE... installs those files that differ, if the services could start with them, and
# marks the units for restart_outdated.
replace() {
  units=$1
  shift
  for name; do # leaves the paths of the changed files as arguments
    shift
    same "$name" || set -- "$@" "$files/$name"
  done
  [ $# -gt 0 ] || return 0

  mkdir "$files/trial"
  share "$files/trial"
  ln -s "$PWD"/* "$files/trial"
  cp -p --remove-destination "$@" "$files/trial"
  check_agent "$files/trial"
  check_manager "$files/trial"

  for unit in $units; do touch "/run/$unit.outdated"; done
  sync "$@"
  mv "$@" .
  sync .
}

restart_outdated() {
  for unit; do
    [ -e "/run/$unit.outdated" ] || continue
    systemctl try-restart "$unit"
    rm "/run/$unit.outdated"
  done
}

# within A B succeeds if B has all certificates of A.
within() { [ -s "$1" ] && [ -s "$2" ] && ! grep -q -v -x -F -f "$2" "$1"; }

check_cluster() {
  for ca; do within "$ca" "$files/$ca" || fail "/etc/shearpin/$ca has a CA of another cluster"; done
}

check_keys() {
  for name; do same "$name" || fail "it lacks the new $name: run shearpin machines replace-ca switch"; done
}

check_trust() {
  for ca; do
    within "$files/$ca" "$ca" || fail "it lacks the new CA: run shearpin machines replace-ca trust"
    if [ "$ca" = etcd-ca.pem ] && [ -e /run/shearpin-etcd.outdated ] && ! same "$ca"; then
      fail "its etcd has not read the new CA: run shearpin machines replace-ca trust"
    fi
  done
}

# While an engine accepts two passwords, the one that is not in use is in second.password.
second='  second_password_file: second.password'

check_password() {
  if ! grep -q '[ {]password_file: password\b' agent.yaml || ! grep -q '^daemon: *$' agent.yaml; then
    fail "agent.yaml must name the password and the daemon as init writes them"
  fi
  if grep second_password_file agent.yaml | grep -q -v -x "$second"; then
    fail "agent.yaml already has a second password"
  fi
  check_agent "$PWD"
}

add_second_password() {
  mv "$files/password" "$files/second.password"
  replace "" second.password
  grep -q second_password_file agent.yaml || sed -i "s/^daemon: *$/&\n$second/" agent.yaml
  sync agent.yaml .
}

use_secrets() {
  if ! same password; then
    cp -p password "$files/second.password"
    set -- second.password "$@"
  fi
  replace "shearpin-agent shearpin" "$@"
}

drop_second_password() {
  sed -i "/^$second$/d" agent.yaml
  sync agent.yaml .
  systemctl reload shearpin-agent
  await_engine --former-password-file second.password
  rm second.password
}
