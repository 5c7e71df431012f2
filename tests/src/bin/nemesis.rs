//! `tests/nemesis` runs real processes under faults and judges what containers and clients saw. It exits with 1 if a
//! promise was broken, with 2 if the test itself failed, and with 3 if it cannot run here.

use std::path::PathBuf;
use std::process::ExitCode;

use tests::lab::namespaces::runtime;
use tests::nemesis::{Options, false_fencing, hosts, recorder, run, world};

const USAGE: &str = "\
Runs a cluster of real processes under random faults and checks its promises. Needs root.

usage: tests/nemesis [--minutes N] [--seed K] [--only TEXT] [--profile NAME] [--runtime NAME] [--secure] [--json] [--keep]
       tests/nemesis --doubt [--minutes N] [--profile NAME] [--runtime NAME] [--json] [--keep]
       tests/nemesis deeds [--seed K]

  --minutes N     begin no further fault after N minutes (5)
  --seed K        choose the faults and their order by K (changes every day)
  --only TEXT     cause only faults whose description contains TEXT; `deeds` lists them
  --profile NAME  use the lease profile fast, default or relaxed (default)
  --runtime NAME  run containers by crun, runc or process (the best that is installed)
  --secure        begin `cluster secure` just before the first fault; everybody must have moved at the end
  --hold SECONDS  let each fault last so long; from 60 on, `status` is judged by the outages
  --doubt         cause no fault but overload the machine: every fenced node is a mistake
  --json          print the report as JSON
  --keep          keep the logs and records, even if everything was as promised
  deeds           list the faults of a seed";

/// Parses the options, and the runtime that was asked for.
fn options() -> Result<(Options, Option<String>), String> {
    let day = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs() / 86_400);
    let mut options = Options { minutes: 5.0, seed: day, profile: "default".into(), ..Options::default() };
    let mut runtime = None;
    let mut words = std::env::args().skip(1).filter(|word| word != "deeds");
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        let number = |text: String| text.parse::<f64>().map_err(|_| format!("{word} needs a number, not {text:?}"));
        match word.as_str() {
            "--minutes" => options.minutes = number(value()?)?,
            "--seed" => options.seed = number(value()?)? as u64,
            "--only" => options.only = Some(value()?),
            "--profile" => options.profile = value()?,
            "--runtime" => runtime = Some(value()?),
            "--hold" => options.hold = Some(number(value()?)?),
            "--secure" => options.secure = true,
            "--doubt" => options.doubt = true,
            "--json" => options.json = true,
            "--keep" => options.keep = true,
            _ => return Err(format!("there is no option {word}")),
        }
    }
    Ok((options, runtime))
}

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some("recorder") => return done(recorder::run()),
        Some("burn") => return done(false_fencing::burn()),
        Some("churn") => {
            return done(false_fencing::churn(&PathBuf::from(std::env::args().nth(2).unwrap_or_default())));
        }
        Some("clocks") => {
            println!("{}", hosts::clocks());
            return ExitCode::SUCCESS;
        }
        Some("sweep") => {
            world::sweep();
            return ExitCode::SUCCESS;
        }
        Some("-h" | "--help") => {
            println!("{USAGE}");
            return ExitCode::SUCCESS;
        }
        _ => {}
    }
    let (options, wanted) = match options() {
        Ok(options) => options,
        Err(error) => {
            eprintln!("tests/nemesis: {error}\n{USAGE}");
            return ExitCode::from(2);
        }
    };
    if std::env::args().nth(1).as_deref() == Some("deeds") {
        let all = tests::nemesis::faults::all(options.seed).iter().map(Vec::len).sum();
        tests::nemesis::faults::order(options.seed).take(all).for_each(|action| println!("{action}"));
        return ExitCode::SUCCESS;
    }
    let Some(dir) = std::env::var_os(world::INSIDE) else { return world::enclose(options.keep) };
    let runtime = match wanted.as_deref() {
        None => runtime(),
        Some(wanted) => ["crun", "runc", "process"].into_iter().find(|known| *known == wanted),
    };
    let Some(runtime) = runtime else { return ExitCode::from(3) };
    let dir = PathBuf::from(dir);
    let ended = if options.doubt { false_fencing::run(&dir, runtime, &options) } else { run(&dir, runtime, &options) };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => done(Err(error)),
    }
}

fn done(ended: std::io::Result<()>) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("nemesis: {error}");
            ExitCode::from(2)
        }
    }
}
