//! Tasks off the path of a put or a get.

use futures_util::future::BoxFuture;

/// Hides the type of a task. The compiler generates tokio's code for tasks anew for each type that
/// is spawned, and only once for all of these.
pub(crate) fn boxed(task: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
    Box::pin(task)
}
