# shellcheck shell=bash
# Functions and settings that the packaging scripts share. Source this file from the repository root.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
# shellcheck disable=SC2034
version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)

step() { printf '\n== %s (%s)\n' "$1" "$(date +%T)"; }
fail() { echo "error: $*" >&2; exit 1; }

# Installs the given Debian packages on this machine, unless they are all present.
install_packages() {
    [ "$(dpkg-query -W -f '${db:Status-Status}\n' "$@" 2>&1 | sort -u)" != installed ] || return 0
    local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300)
    [ "$(id -u)" -eq 0 ] || apt=(sudo "${apt[@]}")
    "${apt[@]}" update
    "${apt[@]}" install -y --no-install-recommends "$@" </dev/null >/dev/null
}

# Unpacks Debian packages and their dependencies into a folder. This runs none of their code, so it needs
# neither root nor an emulator, and it leaves this machine's package database alone.
# Arguments: Debian release, architecture, folder, packages (as in a Depends field), dependencies to omit.
unpack_packages() {
    local suite=$1 arch=$2 folder=$3 packages=$4 state=$target/apt/$1-$2 package
    local source="deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org"
    rm -rf "$state/archives"
    mkdir -p "$state"/{lists,archives}/partial "$folder/var/lib/dpkg/status.d"
    printf '%s\n' "$source/debian $suite main" "$source/debian-security $suite-security main" \
        >"$state/sources.list"
    for package in "${@:5}"; do
        printf 'Package: %s\nStatus: install ok installed\nVersion: 999\nArchitecture: all\n\n' "$package"
    done >"$state/status"
    local apt=(apt-get -qq -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state"
        -o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=- -o Acquire::Retries=3
        -o "APT::Architecture=$arch" -o "APT::Architectures=$arch" -o APT::Sandbox::User=root)
    "${apt[@]}" update --error-on=any
    "${apt[@]}" satisfy --yes --download-only --no-install-recommends "$packages"
    for package in "$state"/archives/*.deb; do
        dpkg-deb --extract "$package" "$folder"
        # Vulnerability scanners read these files, as they do in distroless images.
        dpkg-deb --field "$package" >"$folder/var/lib/dpkg/status.d/$(basename "${package%_*_*}")"
    done
    rm -r "$state/archives"
}
