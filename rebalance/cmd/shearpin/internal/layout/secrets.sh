# The following functions take the ADDRESS of a machine. While its engine accepts two passwords, the one that is not in use is in second.password.

check_password() {
  inspect "$secrets" "$1" '
    grep -q "[ {]password_file: password\b *[,}]\?" agent.yaml && grep -q "^daemon: *$" agent.yaml || fail "agent.yaml must name the password and the daemon as init writes them"
    ! grep second_password_file agent.yaml | grep -q -v -x "  second_password_file: second.password" || fail "agent.yaml already has a second password"
    shearpin agent --check > /dev/null'
}

accept_both() {
  with_files "$secrets" "$1" "$helpers units="'
    if ! cmp -s $files/password password; then
      mv $files/password $files/second.password; replace second.password
      grep -q second_password_file agent.yaml || sed -i "s/^daemon: *$/&\n  second_password_file: second.password/" agent.yaml
      sync agent.yaml .
    fi
    systemctl reload shearpin-agent; shearpin engine --wait > /dev/null'
}

# use_new ADDRESS FILE... restarts the agent and the manager, which also ends requests that were made with the old tokens.
use_new() {
  address=$1; shift
  with_files "$secrets" "$address" "$helpers units='shearpin-agent shearpin' names='$*'"'
    cmp -s $files/password password || { cp -p password $files/second.password; names="second.password $names"; }
    replace $names'
  restart_outdated "$address" shearpin-agent shearpin
}

accept_new() {
  on "$1" "$lock"'
    cd /etc/shearpin; [ -e second.password ] || exit 0
    sed -i "/^  second_password_file: second.password$/d" agent.yaml; sync agent.yaml .
    systemctl reload shearpin-agent; shearpin engine --wait --former-password-file second.password > /dev/null
    rm second.password'
}

# choose_obeyed ADDRESS... is choose_manager for the time in which the managers have different tokens.
choose_obeyed() {
  for manager; do if on_manager 'shearpin wait --idle --timeout 1m' > /dev/null 2>&1; then return; fi; done
  echo "No manager leads, or a rebalance is running." >&2; not_ready "The cluster"
}
