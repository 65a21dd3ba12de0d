#compdef shearpin
# Completion of shearpin for zsh. To use it now, after compinit:  source <(shearpin completion zsh)

_shearpin() {
  local line
  local -a found
  for line in "${(@f)$(${(Q)~words[1]} __complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2> /dev/null)}"; do
    if [[ $line == :files ]]; then
      compset -P '--*='
      _files
      return
    fi
    [[ -n $line ]] && found+=("${${${line%%$'\t'*}//\\/\\\\}//:/\\:}${${line#*$'\t'}:+:${line#*$'\t'}}")
  done
  _describe shearpin found
}

if [[ $funcstack[1] == _shearpin ]]; then
  _shearpin "$@" # this file was found in fpath
else
  compdef _shearpin shearpin
fi
