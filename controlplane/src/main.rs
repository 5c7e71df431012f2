//! The program `quorated`.

fn main() -> std::process::ExitCode {
    controlplane::cli::main()
}
