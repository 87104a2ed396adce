//! Workers whose code fails, hangs or is slow.

mod application;
mod failures;

use tokio::time::sleep;

use self::application::*;
use crate::SECOND;
