//! The program `quorate-agent`.

fn main() -> std::process::ExitCode {
    nodeagent::cli::main()
}
