//! The executable.

fn main() -> std::process::ExitCode {
    bellwether_gateway::main()
}
