//! Connects a running script to its session, and enforces the limits that depend on time or on other jobs.

use std::pin::pin;

use pinion_io::Mono;
use pinion_protocol::resp::Request;
use pinion_state::transaction::{Abort, Link, Session};

use super::busy::Running;
use super::commands::Commands;
use super::engine::{Called, Fiber, Halt, Host, Stopped};
use super::stop::Stop;

/// A script that exceeds one of these bounds starts again in a session of its own. There it holds no
/// locks of other jobs, and it can be killed. A core runs one such session at a time, and another for
/// a script that flushes.
const SHARED_MILLIS_MAX: u64 = 1_000;
const SHARED_STEPS_MAX: u64 = 4_000_000;
pub const SHARED_BYTES_MAX: usize = 32 << 20;
/// Any script can be killed after this long.
const KILLABLE_MILLIS: u64 = 100;
/// A step can take milliseconds, so steps alone do not end every endless script.
const RUN_MILLIS_MAX: u64 = 30_000;

const TOO_SLOW: &str = "TOOLONG the script exceeded 30 seconds and was undone: split its work";

/// The host of one run.
pub struct SessionHost<'h, 'a> {
    session: &'h mut Session,
    link: &'h Link,
    commands: &'h mut Commands<'a>,
    is_function: bool,
    begun: Mono,
    /// Set once the script can be killed.
    running: Option<Running<'a>>,
    /// Why it has ended the script.
    pub stop: Option<Stop>,
}

impl<'h, 'a> SessionHost<'h, 'a> {
    pub fn new(
        session: &'h mut Session,
        link: &'h Link,
        commands: &'h mut Commands<'a>,
        is_function: bool,
    ) -> Self {
        Self { session, link, commands, is_function, begun: link.now(), running: None, stop: None }
    }

    /// Ends the script if its last step has failed, or if it has reached a limit.
    #[inline]
    fn go_on(&mut self, fiber: Fiber<'_>, step: Result<(), Stop>) -> Result<(), Stopped> {
        step.and_then(|()| self.check_limits(fiber)).map_err(|stop| {
            self.stop = Some(stop);
            Stopped
        })
    }

    #[inline]
    fn check_limits(&mut self, fiber: Fiber<'_>) -> Result<(), Stop> {
        let ((steps, bytes), millis) = (fiber.usage(), self.link.now().nanos_since(self.begun) / 1_000_000);
        let is_long = steps > SHARED_STEPS_MAX || bytes > SHARED_BYTES_MAX || millis > SHARED_MILLIS_MAX;
        if !is_long && millis <= KILLABLE_MILLIS {
            return Ok(());
        }
        let busy = &self.commands.scripts.busy;
        if self.running.get_or_insert_with(|| busy.enter(self.is_function)).is_killed() {
            return Err(Halt::Cancelled.into());
        }
        if is_long && !self.session.is_alone() {
            return Err(Abort::NeedsRoom.into());
        }
        if millis > RUN_MILLIS_MAX { Err(Stop::Ended(TOO_SLOW.into())) } else { Ok(()) }
    }
}

impl Host for SessionHost<'_, '_> {
    fn call(&mut self, fiber: Fiber<'_>, called: Called<'_>, reply: &mut Vec<u8>) -> Result<(), Stopped> {
        // The time of a script is limited, so the limits on work apply to each of its commands.
        self.session.forget_work();
        let step = self.commands.call(self.session, fiber, called, reply);
        self.go_on(fiber, step)
    }

    fn may_call(&self, request: Request<'_>) -> &'static [u8] {
        self.commands.may_call(request)
    }

    fn pause(&mut self, fiber: Fiber<'_>) -> Result<(), Stopped> {
        let step = fiber.block_on(pin!(self.link.pace()));
        self.go_on(fiber, step.map_err(Stop::from))
    }
}
