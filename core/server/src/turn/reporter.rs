//! A core's side of the [`Board`]. The core checks for requests a few times a second, and answers
//! them incrementally.

use std::sync::Arc;

use pinion_io::Mono;
use pinion_metrics::board::Board;
use pinion_metrics::figures::CoreFigures;
use pinion_runtime::Outbox;

use crate::turn::{Core, Draw};

/// How long an idle core sleeps before it looks again.
const LOOK_MILLIS: u64 = 100;

/// Answers for one core, after its turns.
pub struct Reporter {
    board: Arc<Board>,
    core: usize,
    /// The question that was answered last.
    answered: u64,
    /// The answer under way, and the question it is for.
    drawing: Option<(u64, Draw, CoreFigures)>,
}

impl Reporter {
    /// The reporter of `core`.
    #[must_use]
    pub fn new(board: Arc<Board>, core: usize) -> Self {
        Self { board, core, answered: 0, drawing: None }
    }

    /// After a turn at `now`; `starting`: some group has not served yet.
    pub fn after_turn(&mut self, core: &Core, starting: bool, now: Mono, outbox: &mut Outbox) {
        let asked = self.board.asked();
        if self.drawing.is_none() && asked > self.answered {
            self.drawing = Some((asked, Draw::default(), CoreFigures::default()));
        }
        let Some((question, mut draw, mut figures)) = self.drawing.take() else {
            return outbox.wake_at(now.plus_millis(LOOK_MILLIS));
        };
        if core.draw(&mut draw, &mut figures) {
            self.board.conditions().cores[self.core] = core.owner().condition();
            self.board.answer(self.core, question, CoreFigures { starting, ..figures });
            self.answered = question;
            outbox.wake_at(now.plus_millis(LOOK_MILLIS));
        } else {
            self.drawing = Some((question, draw, figures));
            outbox.run_again();
        }
    }
}
