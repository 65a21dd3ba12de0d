# Completion of shearpin for bash. To use it now:  source <(shearpin completion bash)

_shearpin() {
  local line=${COMP_LINE:0:COMP_POINT} words word
  # COMP_WORDS would be split at = and : too. Without -r, read undoes the backslashes that we have put in.
  # shellcheck disable=SC2162
  read -a words <<< "$line"
  [[ $line == *[^\\][[:blank:]] ]] && words+=("")
  # The shell only replaces what follows the last of these characters.
  local last=${words[${#words[@]}-1]} kept=
  [[ $last == *[=:]* ]] && kept=${last%"${last##*[=:]}"}
  COMPREPLY=()
  while IFS=$'\t' read -r word _; do
    if [[ $word == :files ]]; then
      compopt -o default 2> /dev/null
    else
      printf -v word %q "${word#"$kept"}"
      COMPREPLY+=("${word//\\,/,}")
    fi
  done < <("${words[0]/#\~/$HOME}" __complete "${words[@]:1}" 2> /dev/null)
}

complete -F _shearpin shearpin
