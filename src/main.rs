//! The `larder` binary. Its code is in a library, because Cargo can compile a library in parallel
//! with its dependencies, whereas a binary has to wait for all of them.

fn main() -> std::process::ExitCode {
    larder_cli::main()
}
