//! Gives memory back to the system: what reading and compiling a configuration needed, and what an overload has left.
//!
//! The allocator keeps a heap for each thread, and returns free pages only while that thread allocates, which the supervisor
//! of an idle proxy hardly does. The heap of a thread that has ended is cleaned up whenever another thread ends. So the work
//! is done on threads of its own. The direct way, `mi_collect`, needs `unsafe`.

use std::sync::mpsc;
use std::thread::Builder;
use std::time::Duration;

/// The usual stack size of a main thread, on which `bellwether check` does the same work.
const STACK: usize = 8 << 20;
/// Longer than the 100 ms for which the allocator keeps free memory in any case.
const PAUSE: Duration = Duration::from_millis(250);

/// Runs `work` on a thread of its own, or on this one if no thread can be started. **Blocks**.
pub(super) fn on_own_heap<T: Send>(mut work: impl FnMut() -> T + Send) -> T {
    match std::thread::scope(|scope| {
        thread()
            .spawn_scoped(scope, &mut work)
            .map(|thread| thread.join())
    }) {
        Ok(result) => result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => work(),
    }
}

/// The same for the start of the process. The thread stays until the second value is dropped, because a worker that starts
/// later would take over its heap for good.
pub fn on_held_heap<T: Send + 'static>(
    work: impl FnOnce() -> T + Clone + Send + 'static,
) -> (T, mpsc::Sender<()>) {
    let ((send, result), (hold, held)) = (mpsc::channel(), mpsc::channel());
    let again = work.clone();
    drop(thread().spawn(move || {
        drop(send.send(work()));
        held.recv()
    }));
    (result.recv().unwrap_or_else(|_| again()), hold)
}

/// Makes the allocator clean up the heaps of ended threads. One round frees pages, and the next returns them.
pub(super) async fn release() {
    for _ in 0..4 {
        tokio::time::sleep(PAUSE).await;
        drop(Builder::new().spawn(|| drop(std::hint::black_box(Box::new(0_u8)))));
    }
}

/// Makes the allocator return the free pages of this thread, whose heap has at most `resident` bytes. A worker that takes no
/// connections for lack of memory allocates nothing, and would so stay short of it for ever.
///
/// A segment of the heap returns its free pages when a block in it is freed after a pause. So this takes enough blocks to reach every
/// segment, without writing to them, and frees every other one until none is left. That takes less than a second.
pub(super) async fn return_free_pages(resident: u64) {
    /// Longer than the 10 ms, and 1 ms for each freed block, for which a segment keeps its free pages.
    const QUIET: Duration = Duration::from_millis(50);
    const BLOCK: usize = 1 << 20;
    /// Memory that another thread has freed, as when it shrinks the cache, is only collected at every hundredth large allocation.
    const TO_COLLECT: u64 = 100;
    let block = |_| {
        let mut block = Vec::<u8>::new();
        block.try_reserve_exact(BLOCK).ok().map(|()| block)
    };
    let mut blocks: Vec<_> = (0..TO_COLLECT + resident / BLOCK as u64)
        .map_while(block)
        .collect();
    while !std::hint::black_box(&blocks).is_empty() {
        blocks = blocks.into_iter().skip(1).step_by(2).collect();
        tokio::time::sleep(QUIET).await;
    }
}

pub(super) fn thread() -> Builder {
    Builder::new().name("config".to_owned()).stack_size(STACK)
}
