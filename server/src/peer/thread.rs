//! The threads that serve other members. Clients keep neither of them busy.
//!
//! The core thread runs the node's core and carries the messages of other members. A message
//! goes from the socket to the replica and back without another thread. Nothing on this thread
//! waits for a disk or a client, so heartbeats and votes do not either. Another thread has the
//! peer port with its handshakes, the list of members, and snapshots.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, oneshot};
use varve_client::tls::Stream;
use varve_raft::{CoreTask, WakeCore};

/// A thread with a runtime of its own. Its tasks and connections end when this is dropped.
pub struct RuntimeThread {
    handle: Handle,
    /// Ends the thread when it is dropped.
    _stop: oneshot::Sender<()>,
}

impl RuntimeThread {
    /// Starts the thread.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || {
            // Only the drop of the sender ends this.
            let _ = runtime.block_on(stopped);
        })?;
        Ok(Self {
            handle,
            _stop: stop,
        })
    }

    /// Returns the handle that runs tasks on the thread.
    pub fn handle(&self) -> &Handle {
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

/// The core thread.
pub struct CoreThread {
    thread: RuntimeThread,
    wake: Arc<Notify>,
}

impl CoreThread {
    /// Starts the thread.
    pub fn start() -> io::Result<Self> {
        Ok(Self {
            thread: RuntimeThread::start("varve-core")?,
            wake: Arc::default(),
        })
    }

    /// Returns the handle that runs tasks on the thread.
    pub fn handle(&self) -> &Handle {
        self.thread.handle()
    }

    /// Returns what wakes the core.
    pub fn waker(&self) -> WakeCore {
        let wake = Arc::clone(&self.wake);
        Arc::new(move || wake.notify_one())
    }

    /// Runs a node's core on the thread.
    pub fn run(&self, core: CoreTask) {
        self.handle().spawn(run(core, Arc::clone(&self.wake)));
    }
}

async fn run(mut core: CoreTask, wake: Arc<Notify>) {
    while let Some(limit) = core.turn() {
        if limit.is_zero() {
            tokio::task::yield_now().await;
        } else {
            let _ = tokio::time::timeout(limit, wake.notified()).await;
        }
    }
}
