//! The system calls that attach and detach the file system. They exist only on Linux.

pub(crate) use calls::{mount, unmount};

#[cfg(target_os = "linux")]
mod calls {
    use std::ffi::CStr;
    use std::io;
    use std::path::Path;

    use rustix::mount::{MountFlags, UnmountFlags};

    pub(crate) fn mount(mount_point: &Path, options: &CStr) -> io::Result<()> {
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        Ok(rustix::mount::mount("lossyfs", mount_point, "fuse.lossyfs", flags, options)?)
    }

    /// Detaches the mount and aborts its connection: `FORCE` aborts requests in flight, and `DETACH` ignores open files.
    pub(crate) fn unmount(mount_point: &Path) -> io::Result<()> {
        Ok(rustix::mount::unmount(mount_point, UnmountFlags::FORCE | UnmountFlags::DETACH)?)
    }
}

#[cfg(not(target_os = "linux"))]
mod calls {
    use std::ffi::CStr;
    use std::io;
    use std::path::Path;

    pub(crate) fn mount(_: &Path, _: &CStr) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn unmount(_: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
