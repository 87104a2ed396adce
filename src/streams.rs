//! Replies that are streams. A method of an entity, a worker or a child takes a [`StreamTo`], and its call returns a
//! [`ReplyStream`] on any node.
//!
//! ```no_run
//! use tumen::StreamTo;
//! use tumen::prelude::*;
//!
//! #[derive(Default)]
//! struct Build;
//!
//! #[tumen::child("build")]
//! impl Build {
//!     fn steps(&mut self, cx: &mut ChildContext<Self>, out: StreamTo<u32>) -> Result<()> {
//!         cx.spawn(&out.name(), async move {
//!             for step in 1..=3 {
//!                 out.send(step).await?;
//!             }
//!             out.finish()
//!         })
//!     }
//! }
//!
//! async fn follow(node: Node) -> Result<()> {
//!     let mut steps = node.child::<Build>("7").steps().await?;
//!     while let Some(step) = steps.next().await {
//!         println!("{}", step?);
//!     }
//!     Ok(())
//! }
//! ```

pub(crate) mod opening;
mod reply_stream;
pub(crate) mod stream_to;

pub use self::reply_stream::ReplyStream;
pub(crate) use stream_to::StreamTo;
