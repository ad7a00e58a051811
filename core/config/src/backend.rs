//! The `io-backend` setting.

/// How the cores do their network and disk I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IoBackend {
    /// io_uring if it is available, and epoll otherwise.
    #[default]
    Auto,
    /// One io_uring per core.
    IoUring,
    /// epoll for sockets, and threads for the disk.
    Epoll,
    /// glommio's executor and reactor for connections. Needs the cargo feature `glommio`.
    Glommio,
}

impl IoBackend {
    /// The values of the setting, in the order of the variants.
    pub(super) const NAMES: [&str; 4] = ["auto", "io_uring", "epoll", "glommio"];

    /// Its value in the setting.
    #[must_use]
    pub const fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The back end with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Auto, Self::IoUring, Self::Epoll, Self::Glommio].into_iter().find(|it| it.name() == name)
    }
}
