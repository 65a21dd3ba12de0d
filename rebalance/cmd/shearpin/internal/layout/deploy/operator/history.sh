# Locking the machines, and recording changes on them and in the folder.

# use_folder FOLDER comes before the functions below. After new_run, claim also locks the machines.
use_folder() { folder=$1 kept=$1/_private answered=; }
new_run() { run=$(new_id) undoable=$(snapshots); }
snapshots() { ls "$kept/undo" 2> /dev/null || true; }

# hold ADDRESS locks a machine until this script ends. A connection in the background carries the
# heartbeats.
hold() {
  { (exec 2>&1; keep_lock "$1") & } | await_lock && locked="$locked $1"
}

keep_lock() {
  while kill -0 $$ && echo; do sleep 1; done | remote "$1" "$(machine_functions); hold_lock $run $(quote "$(operator)")"
}

await_lock() {
  while IFS= read -r line; do
    case $line in *shearpin-is-locked) return 0; esac
    say "$line"
  done
  false
}

# claim ADDRESS TEST fails if the machine has recorded a change that the folder lacks, unless TEST
# shows that the record is not ours.
claim() {
  is_up "$1" || return 0
  if { [ -z "$run" ] || hold "$1"; } && theirs=$(on "$1" "! { $2; } || show_history" < /dev/null); then :; else
    ! is_up "$1" || exit 1
    return 0
  fi
  answered=yes latest=$(printf '%s\n' "$theirs" | tail -n 1)
  if [ -z "$latest" ]; then
    :
  elif grep -q -s -x -F -e "$latest" "$kept/history"; then
    recorded=yes
  elif [ -e "$kept/rebuilt" ]; then
    printf '%s\n' "$theirs" >> "$kept/history"
  else
    say "$1 has recorded a change that $folder lacks:"
    say "  ${latest#* }"
    say "Unless that machine belongs to another cluster, the folder is out of date. Run: shearpin machines update --folder $folder"
    fail "If the password or a CA has been replaced, get a new copy of the folder instead."
  fi
}

require_answer() { [ -n "$answered" ] || fail "None of the machines answers. If they don't let $user log in, use --ssh-user."; }

# compare_secrets NAME ADDRESS is for a cluster that has no history yet. While they are being
# replaced, the machine may already have the next password, or still have the key from before the
# switch to new CAs.
compare_secrets() {
  [ -z "$recorded" ] && [ -e "$folder/$1/agent.key" ] && is_up "$2" || return 0
  grep -h -s '' "$folder/$1/password" "$kept/secrets/password" | feed "$2" 'require_known password'
  if [ ! -d "$kept/replacement" ] || [ -d "$kept/replacement/next" ]; then
    feed "$2" 'require_known agent.key' < "$folder/$1/agent.key"
  fi
}

# confirm_lock comes before a change through the API, where no machine checks the lock.
confirm_lock() {
  for address in $locked; do
    if remote "$address" "$(preamble "$address"); require_lock" < /dev/null; then return 0; elif [ $? != 255 ]; then exit 1; fi
  done
  fail "No machine confirms that this run still has the lock."
}

# is_first_attempt fails if an earlier run may have begun the change.
is_first_attempt() { [ -n "$undoable" ] && ! tail -n 1 "$kept/history" 2> /dev/null | grep -q ' began: '; }

# begin COMMAND ADDRESS... comes before the first change to a machine. Once it has ended, the folder
# can't be put back.
begin() {
  require_prepared; rm -f "$kept/rebuilt"
  record began "$@" || fail "No machine could record the change."
  require_prepared; [ ! -e "$kept/undo" ] || { remove_atomically "$kept/undo"; sync "$kept"; }
}

require_prepared() { [ "$undoable" = "$(snapshots)" ] || fail "Another command has changed the folder."; }

# conclude ignores interruptions, because the work is done and must not be repeated.
conclude() { trap '' INT TERM; record finished "$@" || say "warning: no machine has recorded that the change is finished."; }

# record VERB COMMAND ADDRESS... adds a line to the history, and gives the machines that history and
# an encrypted copy of the folder. It succeeds if one machine has taken them, so that a full or
# broken disk can't prevent a repair.
record() {
  echo "$(new_id) $(date -u +%Y-%m-%dT%H:%M:%SZ) $(operator) $1: $2" >> "$kept/history" && sync "$kept/history" "$kept" || exit 1
  shift 2; taken=
  mkdir -p "$kept/outgoing" && cp "$kept/history" "$kept/outgoing" || exit 1
  own_shearpin machines seal --folder "$folder" > "$kept/outgoing/folder" || say "warning: machines update won't be able to fetch this change."
  for address; do
    if [ -z "$address" ] || ! among "$address" "$locked"; then continue; fi
    if tar -c -f - -C "$kept/outgoing" . | feed "$address" keep_record; then
      taken=yes
    else
      say "warning: $address has not recorded this change."
    fi
  done
  rm -r "$kept/outgoing"
  [ -n "$taken" ]
}

# update_copies SOURCE FOLDER... copies each file in SOURCE to those folders that have a file of its
# name.
update_copies() {
  source=$1; shift
  for copy; do for file in "$source"/*; do [ ! -e "$copy/${file##*/}" ] || cp "$file" "$copy"; done; done
}

remove_atomically() { mv "$1" "$1.done"; rm -r "$1.done"; }

# retired_certificates prints the certificates of all managers that the folder has retired.
retired_certificates() {
  for file in "$kept"/retired/*/manager.pem; do [ ! -e "$file" ] || cat "$file"; done
}
