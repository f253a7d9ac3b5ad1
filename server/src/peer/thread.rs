//! The threads that serve other members. Clients keep neither of them busy.
//!
//! The core thread runs the node's core and carries the messages of other members. A message
//! goes from the socket to the replica and back without another thread. Nothing on this thread
//! waits for a disk or a client, so heartbeats and votes do not either. Another thread has the
//! peer port with its handshakes, the list of members, and snapshots.

use std::io;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};
use varve_client::tls::Stream;
use varve_raft::{CoreTask, MAX_SPIN_YIELD, SPIN_BEFORE_SLEEP, WakeCore};

/// A thread with its own runtime. Dropping this value cancels the thread's tasks and closes its
/// connections.
pub(crate) struct RuntimeThread {
    handle: Handle,
    /// Stops the thread when it is dropped.
    _stop: oneshot::Sender<()>,
}

impl RuntimeThread {
    /// Starts the thread.
    pub(crate) fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || {
            // This returns only when the sender is dropped.
            let _ = runtime.block_on(stopped);
        })?;
        Ok(Self {
            handle,
            _stop: stop,
        })
    }

    /// Returns the handle that runs tasks on the thread.
    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }
}

/// Moves a connection to the current thread, which polls its socket from now on.
pub(super) fn adopt(stream: &mut Stream) -> io::Result<()> {
    let socket = match stream {
        Stream::Plain(socket) => socket,
        Stream::Tls(stream) => stream.get_mut().0,
    };
    let copy = socket.as_fd().try_clone_to_owned()?;
    *socket = TcpStream::from_std(copy.into())?;
    Ok(())
}

/// The thread that runs Raft and carries its messages.
pub(crate) struct CoreThread {
    thread: RuntimeThread,
    wake: Arc<Notify>,
}

impl CoreThread {
    /// Starts the thread.
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self {
            thread: RuntimeThread::start("varve-core")?,
            wake: Arc::default(),
        })
    }

    /// Returns the handle that runs tasks on the thread.
    pub(crate) fn handle(&self) -> &Handle {
        self.thread.handle()
    }

    /// Returns the function that wakes the Raft task on this thread.
    pub(crate) fn waker(&self) -> WakeCore {
        let wake = Arc::clone(&self.wake);
        Arc::new(move || wake.notify_one())
    }

    /// Runs a node's core on the thread.
    pub(crate) fn run(&self, core: CoreTask) {
        self.handle().spawn(run(core, Arc::clone(&self.wake)));
    }
}

async fn run(mut core: CoreTask, wake: Arc<Notify>) {
    // Most turns leave the next one due at the same time or later. Such a reset takes no lock.
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    loop {
        // This turn takes the inputs of all wake-ups so far.
        let _ = wake.notified().now_or_never();
        let had_inputs = core.has_inputs();
        let Some(limit) = core.turn() else {
            return;
        };
        let spin = if core.should_poll() {
            SPIN_BEFORE_SLEEP.min(limit)
        } else {
            Duration::ZERO
        };
        let expects_more = !spin.is_zero() || core.is_busy();
        if limit.is_zero() {
            poll(&mut core, Duration::ZERO).await;
        } else if !(had_inputs && expects_more && poll(&mut core, spin).await) {
            timer.as_mut().reset(tokio::time::Instant::now() + limit);
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = &mut timer => {}
            }
        }
    }
}

/// Polls the queue and the thread's sockets at least once, and for up to `spin`. Returns whether
/// the core has work. Yields the CPU to other threads meanwhile, so that under load the core's next
/// iteration handles a larger batch of inputs.
async fn poll(core: &mut CoreTask, spin: Duration) -> bool {
    let started = Instant::now();
    let mut last = started;
    loop {
        // Lets the tasks of this thread run, and polls their sockets.
        tokio::task::yield_now().await;
        if core.has_inputs() {
            return true;
        }
        std::thread::yield_now();
        let now = Instant::now();
        if now - last > MAX_SPIN_YIELD || now - started >= spin {
            return false;
        }
        last = now;
    }
}
