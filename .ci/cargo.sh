# shellcheck shell=bash
# Gives the builds of a script, and of the scripts that it starts, the settings in `.ci/cargo.toml`. So they share one build.

export CI_CARGO_CONFIG="$PWD/.ci/cargo.toml"
# A clean clone has nothing to be incremental to.
export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"

cargo() {
    case "$1" in
    build | rustc | test) command cargo "$1" --config "$CI_CARGO_CONFIG" "${@:2}" ;;
    *) command cargo "$@" ;;
    esac
}
export -f cargo
