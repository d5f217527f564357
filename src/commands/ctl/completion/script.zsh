#compdef PROGRAM
# zsh completion for PROGRAM. Load it after compinit with: source <(PROGRAM completion zsh)
_PROGRAM() {
    local -a candidates
    local candidate about
    ${~words[1]} completion --complete="${words[CURRENT]}" -- "${(@)words[2,CURRENT-1]}" 2>/dev/null |
        while IFS=$'\t' read -r candidate about; do
            candidates+=("$candidate${about:+:$about}")
        done
    if (( $#candidates )); then
        _describe PROGRAM candidates
    else
        compset -P '--*='
        _files
    fi
}
# As a file in $fpath, this script is the body of the completion function.
if [[ $funcstack[1] == _PROGRAM ]]; then
    _PROGRAM
else
    compdef _PROGRAM PROGRAM
fi
