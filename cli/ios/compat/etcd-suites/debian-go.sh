# shellcheck shell=bash disable=SC2154
# Functions for the suites that build tests in Go from Debian's unstable suite, because the packages of Debian 12 are too
# old. Nothing is installed: the packages are unpacked in $build/root. The caller sets $build.

# Runs apt-get with its own sources, lists and cache, as if no package were installed.
unstable_apt() {
    local state=$build/apt
    apt-get -qq -o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::Cache=$state/cache" \
        -o "Dir::State::Lists=$state/lists" -o Dir::State::Status=/dev/null -o Dir::Cache::pkgcache=pkgcache.bin \
        -o Acquire::Languages=none -o Acquire::GzipIndexes=false -o "APT::Sandbox::User=$(id -un)" "$@"
}

# Deletes earlier downloads, fetches the lists of packages, and enters the directory for downloads.
start_downloads() {
    local mirror origin
    rm -rf "$build"/{apt,root,gopath}
    mkdir -p "$build"/apt/{lists/partial,cache/archives/partial}
    cd "$build/apt" || return
    # shellcheck disable=SC2016
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | sed -n 1p)
    origin="[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] ${mirror:?run apt-get update first}"
    printf '%s\n' {deb,deb-src}" $origin unstable main" >sources.list
    unstable_apt update
}

# Prints the packages that a command of apt-get, such as `install NAME`, would install. Only Go and the sources of
# libraries are needed, without some large ones that the tests do not import.
go_packages() {
    unstable_apt --simulate --no-install-recommends "$@" | awk '$1 == "Inst" && $2 ~ /^golang-/ { print $2 }' |
        grep -vE 'circl|x-tools|lz4|aws-|gonum|google-(api|cloud)-dev|mongodb'
}

# Downloads and unpacks the packages that are named on standard input.
unpack_packages() {
    local packages
    mapfile -t packages
    unstable_apt download "${packages[@]}"
    printf '%s\n' ./*.deb | xargs -P "${JOBS:-4}" -I{} dpkg -x {} "$build/root"
}

# Compiles the tests in the current directory into the binary $1. Optimizing would take longer than it saves.
compile_tests() (
    GOROOT=$(printf '%s\n' "$build"/root/usr/lib/go-1.* | sort -V | tail -n 1)
    export GOROOT GOPATH=$build/gopath:$build/root/usr/share/gocode GOCACHE=$build/cache GO111MODULE=off CGO_ENABLED=0 GOFLAGS=
    "$GOROOT/bin/go" test -c -vet=off -gcflags='all=-N -l -dwarf=false' -o "$1" .
)

# Prints the result of a test that has exited with status 0, from its log $1. Go also exits with 0 if no test has run,
# and it reports a test as passed even if all its parts were skipped.
result_from_log() {
    if grep -qaE '^ *--- SKIP' "$1" && ! grep -qaE '^ +--- PASS' "$1"; then
        echo SKIPPED
    elif grep -qaF -- '--- PASS: ' "$1"; then
        echo PASSED
    else
        echo FAILED
    fi
}
