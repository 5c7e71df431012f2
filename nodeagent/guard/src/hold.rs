//! The program `quorate-console`: holds the terminal of one container, or copies its output. The agent starts it.

use std::process::ExitCode;

use guard::relay;

fn main() -> ExitCode {
    let ended = match &std::env::args_os().collect::<Vec<_>>()[..] {
        [own, verb, bundle, argv @ ..] if verb == relay::EXECUTE => relay::execute(own.as_ref(), bundle.as_ref(), argv),
        [_, verb] if verb == relay::COPY => relay::copy(),
        _ => guard::console::hold(),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        // Errors go to the container's log, because people look there for missing output.
        Err(error) => {
            guard::say!("quorate-console: {error}");
            ExitCode::FAILURE
        }
    }
}
