//! The program `quoratectl`.

fn main() -> std::process::ExitCode {
    quoratectl::main()
}
