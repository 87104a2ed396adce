# shellcheck shell=bash
# Installs what a script needs from Debian's packages. Without root, it names the packages instead.

# Debian installs servers and network tools there.
export PATH="$PATH:/usr/sbin"

# `install_packages PACKAGE...`
install_packages() {
    if ((EUID != 0)) || ! command -v apt-get >/dev/null; then
        echo "nothing was tested, because programs are missing; install these packages: $*" >&2
        return 2
    fi
    # The tests start their own servers, in their own network namespaces. So the installation must start none.
    local policy=/usr/sbin/policy-rc.d status=0 has_own_policy=
    if [[ ! -e "$policy" ]]; then
        printf '#!/bin/sh\nexit 101\n' >"$policy"
        chmod +x "$policy"
        has_own_policy=1
    fi
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -qq --yes --no-install-recommends "$@" >/dev/null; } || status=$?
    [[ -z "$has_own_policy" ]] || rm "$policy"
    return "$status"
}

# `need PROGRAM[:PACKAGE]...` installs the package of each program that is missing. By default it has the program's name.
need() {
    local entry packages=()
    for entry; do
        command -v "${entry%%:*}" >/dev/null || packages+=("${entry#*:}")
    done
    ((${#packages[@]} == 0)) || install_packages "${packages[@]}"
}

# For tests that run in network namespaces of their own.
need_namespaces() {
    need ip:iproute2 nft:nftables unshare:util-linux
}

need_chromium() {
    [[ -n "${CHROMIUM:-}" ]] || command -v chromium >/dev/null || install_packages chromium fonts-liberation
    export CHROMIUM="${CHROMIUM:-$(command -v chromium)}"
}

need_python_venv() {
    python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
}

# Debian doesn't package it.
need_micromamba() {
    command -v micromamba >/dev/null && return
    echo "nothing was tested, because micromamba is missing; see https://mamba.readthedocs.io for its installation" >&2
    return 2
}
