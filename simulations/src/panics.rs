//! Notices panics that nobody passes on. tokio catches the panic of a task, a node that loses a replica that way starts it again, and
//! all promises may be kept in the end; a run in which that happened has still found a bug.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// A whole world runs on one thread.
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// What `play` comes to, and where and why this thread panicked first meanwhile, in one line.
pub fn during<T>(play: impl FnOnce() -> T) -> (T, Option<String>) {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let prints = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FIRST.with_borrow_mut(|first| _ = first.get_or_insert_with(|| panic.to_string().replace('\n', " ")));
            prints(panic);
        }));
    });
    FIRST.take();
    (play(), FIRST.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_panic_of_a_task_that_nobody_waits_for_is_told_once() -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let ((), told) = during(|| {
            runtime.spawn(async { panic!("unheard") });
            runtime.block_on(tokio::task::yield_now());
        });
        assert!(told.is_some_and(|told| told.contains("panics.rs") && told.ends_with("unheard")));
        assert_eq!(during(|| 1), (1, None));
        Ok(())
    }
}
