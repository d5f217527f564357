# Completes bramble's commands and flags, as the installed binary lists them.
source <(bramble completion bash)
