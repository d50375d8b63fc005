//! Detects panics that are not propagated. tokio catches a task's panic and the node restarts the affected replica, so
//! every invariant may still hold. The run has found a bug all the same.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// The first panic on this thread. A whole world runs on one thread.
    static FIRST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs the closure. Returns its result and a one-line description of the first panic on this thread meanwhile.
pub fn capture<T>(run: impl FnOnce() -> T) -> (T, Option<String>) {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FIRST.with_borrow_mut(|first| _ = first.get_or_insert_with(|| panic.to_string().replace('\n', " ")));
            previous_hook(panic);
        }));
    });
    FIRST.take();
    (run(), FIRST.take())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detached_task_panic_is_reported_once() -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let ((), message) = capture(|| {
            runtime.spawn(async { panic!("detached") });
            runtime.block_on(tokio::task::yield_now());
        });
        assert!(message.is_some_and(|message| message.contains("panics.rs") && message.ends_with("detached")));
        assert_eq!(capture(|| 1), (1, None));
        Ok(())
    }
}
