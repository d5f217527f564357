# fish completion for PROGRAM. Load it with: PROGRAM completion fish | source
function __PROGRAM_candidates
    set -l words (commandline --current-process --cut-at-cursor --tokenize)
    set -l word (commandline --current-token --cut-at-cursor)
    set -l program (string replace --regex '^~' $HOME -- $words[1])
    set -e words[1]
    $program completion --complete="$word" -- $words 2>/dev/null
end
complete --command PROGRAM --erase
complete --command PROGRAM --no-files --condition '__PROGRAM_candidates | string length --quiet' --arguments '(__PROGRAM_candidates)'
