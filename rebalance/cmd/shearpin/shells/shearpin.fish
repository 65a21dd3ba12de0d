# Completion of shearpin for fish. To use it now:  shearpin completion fish | source

function __shearpin_complete
    set -l words (commandline -opc)
    set -l last (commandline -ct | string unescape)
    set -l found ($words[1] __complete $words[2..-1] "$last" 2>/dev/null)
    if test "$found" = :files
        set -l flag (string match -r -- '^--[^=]*=' "$last")
        string join \n -- "$flag"(__fish_complete_path (string replace -r -- '^--[^=]*=' '' "$last"))
    else
        string join \n -- $found
    end
end

complete -c shearpin -f -a '(__shearpin_complete)'
