//! The entry point of `ios`.

fn main() -> std::process::ExitCode {
    iosdb::main()
}
