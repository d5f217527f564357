# bash completion for PROGRAM. Load it with: source <(PROGRAM completion bash)
_PROGRAM_complete() {
    # COMP_WORDS is also split at = and :, so the words come from the line itself.
    local line=${COMP_LINE:0:COMP_POINT} word='' words candidate
    read -ra words <<<"$line"
    if [[ $line != *[[:space:]] ]]; then
        word=${words[${#words[@]} - 1]}
        words=("${words[@]:0:${#words[@]}-1}")
    fi
    COMPREPLY=()
    while IFS=$'\t' read -r candidate _; do
        [[ $COMP_WORDBREAKS == *=* ]] && candidate=${candidate#*=}
        COMPREPLY+=("$candidate")
    done < <("${words[0]/#\~/$HOME}" completion --complete="$word" -- "${words[@]:1}" 2>/dev/null)
}
complete -o default -F _PROGRAM_complete PROGRAM
