//! The standard error, as the log writes to it. A thread that logs many lines can have them written together.

use std::cell::RefCell;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

thread_local! {
    /// The lines of this thread, while it is inside [`in_one_write`].
    static GATHERED: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// Writes the lines that `work` logs with one system call.
pub fn in_one_write(work: impl FnOnce()) {
    GATHERED.set(Some(Vec::new()));
    let ended = catch_unwind(AssertUnwindSafe(work));
    // A log that takes nothing has no place for that error either.
    let _ = io::stderr().write_all(&GATHERED.take().unwrap_or_default());
    ended.unwrap_or_else(|panic| resume_unwind(panic));
}

pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let gather = |gathered: &RefCell<Option<Vec<u8>>>| Some(gathered.borrow_mut().as_mut()?.write(line));
        // The variable is gone while its thread ends.
        let gathered = GATHERED.try_with(gather).ok().flatten();
        gathered.unwrap_or_else(|| io::stderr().write_all(line).map(|()| line.len()))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_wait_only_until_the_work_ends() {
        in_one_write(|| {
            ["one\n", "two\n"].iter().for_each(|line| Stderr.write_all(line.as_bytes()).expect("it is memory"));
            assert_eq!(GATHERED.with_borrow(Clone::clone), Some(b"one\ntwo\n".to_vec()));
        });
        assert_eq!(GATHERED.with_borrow(Clone::clone), None);
        assert!(catch_unwind(|| in_one_write(|| panic!("a bug"))).is_err());
        assert_eq!(GATHERED.with_borrow(Clone::clone), None);
    }
}
