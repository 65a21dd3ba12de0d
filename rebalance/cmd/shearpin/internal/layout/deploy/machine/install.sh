# Setting machines up, and retiring them.

require_package() {
  for program in systemctl shearpin; do
    command -v "$program" > /dev/null || fail "$program is not installed"
  done
  getent group shearpin > /dev/null || fail "the package of Shearpin is not installed"
}

# check_files KEY... fails if the machine is in use, except by a retired node with one of these keys,
# whose state --check would refuse.
check_files() {
  [ ! -e ca.pem ] || same ca.pem || fail "/etc/shearpin belongs to another cluster"
  if has_key "$@"; then exit 0; fi
  [ ! -e agent.key ] || same agent.key ||
    fail "/etc/shearpin belongs to another node. If that was retired, stop its services, and empty /etc/shearpin and /var/lib/shearpin*"
  check_agent "$files"
}

check_agent() { as_service shearpin agent --check --config "$1/agent.yaml" > /dev/null; }

check_manager() {
  [ -e "$1/cluster.yaml" ] || return 0
  # Root may have restored a store. The unit does the same before it starts the manager.
  [ ! -e /var/lib/shearpin/shearpin.db ] || chown -h shearpin:shearpin /var/lib/shearpin/shearpin.db
  as_service shearpin serve --check --config "$1/cluster.yaml" > /dev/null
}

# pack_settings FILE... prints these files and the configurations as an archive. agent.yaml comes
# last, to show that the archive is complete.
pack_settings() {
  for name in cluster.yaml etcd.yaml retired-managers.pem; do
    [ ! -e "$name" ] || set -- "$@" "$name"
  done
  tar -c -f - --absolute-names --dereference --hard-dereference -- "$@" agent.yaml
}

# is_in_use FILE succeeds if the machine has that file, and it is not a leftover from before the
# machine was set up. A recovery may have replaced the keys of etcd since then.
is_in_use() {
  [ -e "$1" ] || return 1
  case $1 in
    etcd-ca.pem | etcd.pem | etcd.key) false ;;
    cluster.yaml | etcd.yaml | admin.token | control.* | manager.*) [ -e manager.key ] && [ -e agent.key ] ;;
    *) [ -e agent.key ] ;;
  esac
}

# install_files keeps the files that are in use, because operators may have edited them. The keys
# come last, because they mark the manager and the agent as set up.
install_files() {
  find "$files" -type f -exec sync {} +
  for path in "$files"/* "$files"/.[!.]*; do
    case ${path##*/} in
      manager.key | agent.key) ;;
      *) install_file "${path##*/}" ;;
    esac
  done
  # Without a record, the marks that a folder has kept of a predecessor would count for a new machine.
  [ -e agent.key ] || keep_marks none
  install_file manager.key
  install_file agent.key
  sync .
}

install_file() {
  [ -e "$files/$1" ] || return 0
  if [ -d "$1" ]; then
    tar -c -f - -C "$files" -- "$1" | tar -x --skip-old-files -f -
  elif ! is_in_use "$1"; then
    mv "$files/$1" .
  elif ! same "$1"; then
    echo "  $(uname -n) keeps its own $PWD/$1" >&2
  fi
}

# set_aside FOLDER moves the contents of a folder into a new hidden folder inside it. No data is ever
# deleted.
set_aside() {
  set -- "$1" "$1"/*
  [ -e "$2" ] || return 0
  aside=$(mktemp -d "$1/.retired.XXXXXX")
  shift
  mv "$@" "$aside"
}

clear_machine() {
  skip_handover
  stop shearpin shearpin-etcd shearpin-agent shearpin-engine
  for folder in /var/lib/shearpin /var/lib/shearpin-etcd /var/lib/shearpin-agent /var/lib/shearpin-engine /etc/shearpin; do
    set_aside "$folder"
  done
  rm -f "$records/rolling"
  echo "$1 is retired. Its old files are in /etc/shearpin/.retired.* and /var/lib/shearpin*/.retired.*"
}

# for_timers COMMAND runs a command with the name of each enabled backup timer.
for_timers() {
  for timer in /etc/systemd/system/timers.target.wants/shearpin-backup*.timer; do
    [ ! -e "$timer" ] || "$1" "${timer##*/}"
  done
}

has_timers() { [ -n "$(for_timers echo)" ]; }

# pack_timers includes the operators' changes to the units.
pack_timers() {
  cd /etc/systemd/system
  set -- timers.target.wants/shearpin-backup*.timer
  for name in shearpin-backup*; do
    [ ! -e "$name" ] || set -- "$name" "$@"
  done
  tar -c -f - "$@"
}

take_timers() {
  tar -x --skip-old-files -f - -C /etc/systemd/system
  systemctl daemon-reload
  for_timers start
}
