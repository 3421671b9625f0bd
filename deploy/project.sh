# Sourced by the scripts that build and test the artifacts. It reads the version and the project's address from
# Cargo.toml, which is the only file that has them.

repository_root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$repository_root/Cargo.toml")
# Empty until the project has a public address.
address=$(sed -n 's/^repository = "\(.*\)"$/\1/p' "$repository_root/Cargo.toml")

# The release workflow pushes the image to the container registry of the same GitHub repository.
image_repository=
if [[ $address == https://github.com/* ]]; then
    image_repository=ghcr.io/${address#https://github.com/}
    image_repository=${image_repository,,}
fi

# Releases are built with a fixed version of Rust, whichever version the machine has.
release_rust=1.100.1
# The oldest C library on which the released binaries run. Debian 10 and RHEL 8 have this version.
oldest_glibc=2.28

# Usage: architecture_of BINARY    Prints the name that Debian and container images use for the binary's architecture.
architecture_of() {
    case $(readelf --file-header "$1" | grep Machine:) in
        *X86-64) echo amd64 ;;
        *AArch64) echo arm64 ;;
        *) echo "$1 is a Linux binary for neither x86-64 nor ARM64" >&2 && return 1 ;;
    esac
}

# Usage: run_binary BINARY ARGUMENT...    Runs a Linux binary, under emulation if it is for ARM64 and this machine is not.
run_binary() {
    if [ "$(architecture_of "$1")" = "$(dpkg --print-architecture)" ]; then
        "$@"
    else
        "$repository_root/deploy/tools" emulator
        qemu-aarch64-static -L "$repository_root/target/glibc-aarch64/root" "$@"
    fi
}

# Selects the tools of `deploy/tools toolchain`.
use_release_toolchain() {
    "$repository_root/deploy/tools" toolchain
    PATH=$repository_root/target/release-python/bin:$PATH
    export RUSTUP_TOOLCHAIN=$release_rust
}
