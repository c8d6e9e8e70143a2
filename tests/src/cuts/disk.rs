//! A file system whose power can be cut: ext4 in an image in memory, mounted through a loop device.
//!
//! A cut is ext4's shutdown ioctl without a journal flush. The file system stops all I/O, and data
//! that was only in memory is lost at unmount. Data that reached the image survives. Needs root.
//! `POWER_CUTS_FS=xfs` selects XFS, which has the same ioctl.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::process::{Process, read_line};
use crate::wallclock::poll_until;

/// Bytes of the image.
const IMAGE_LEN: u64 = 512 << 20;
/// Size of the tmpfs that holds the image, including overhead.
const MEMORY_MIB: u32 = 520;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long to wait for the helper's reply, or to retry an unmount.
const TIMEOUT: Duration = Duration::from_mins(2);
/// Waits for a line, then calls `EXT4_IOC_SHUTDOWN` (`_IOR('X', 125, u32)`) with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH` (2). It is in Perl because an ioctl would need `unsafe` in Rust.
const HELPER: &str = r#"
$| = 1;
sysopen(D, $ARGV[0], 0) or die "open: $!";
print "ready\n";
while (<STDIN>) {
    my $flags = pack("L", 2);
    print defined(ioctl(D, 0x8004587d, $flags)) ? "cut\n" : "failed: $!\n";
}
"#;

/// A sparse 512 MiB disk in memory. It is unmounted and deleted on drop.
#[derive(Debug)]
pub struct CutDisk {
    dir: tempfile::TempDir,
    helper: Option<Helper>,
    mounted: bool,
}

#[derive(Debug)]
struct Helper {
    process: Process,
    stdin: ChildStdin,
    stdout: ChildStdout,
}

impl CutDisk {
    /// A disk with an empty file system, not mounted.
    pub fn new() -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("power-cut-").tempdir()?;
        for name in ["memory", "disk"] {
            fs::create_dir(dir.path().join(name))?;
        }
        let disk = Self {
            dir,
            helper: None,
            mounted: false,
        };
        let size = format!("size={MEMORY_MIB}m");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &size, "tmpfs"]);
        run(mount.arg(disk.path("memory")))?;
        disk.format()?;
        Ok(disk)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A directory outside the disk, which power cuts do not affect.
    pub fn host_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Replaces the disk's contents with an empty file system.
    pub fn format(&self) -> Result<()> {
        ensure!(!self.mounted, "it is mounted");
        let image = self.path("memory").join("image");
        if image.exists() {
            fs::remove_file(&image)?;
        }
        File::create(&image)?.set_len(IMAGE_LEN)?;
        let kind = std::env::var("POWER_CUTS_FS").unwrap_or_else(|_| "ext4".to_owned());
        let mut mkfs = Command::new(format!("mkfs.{kind}"));
        if kind == "ext4" {
            mkfs.args(["-F", "-E", "lazy_itable_init=0,nodiscard"]);
        }
        run(mkfs.arg("-q").arg(&image))
    }

    /// Mounts the disk and returns the mount point.
    pub fn mount(&mut self) -> Result<PathBuf> {
        let at = self.path("disk");
        let mut mount = Command::new("mount");
        mount.args(["-o", "loop"]);
        run(mount.arg(self.path("memory").join("image")).arg(&at))?;
        self.mounted = true;
        self.helper = Some(Helper::start(&at)?);
        Ok(at)
    }

    /// Cuts the power. No write reaches the image after this returns.
    pub fn cut(&mut self) -> Result<()> {
        let helper = self.helper.as_mut().context("it is not mounted")?;
        helper.stdin.write_all(b"\n")?;
        let reply = read_line(&mut helper.stdout, TIMEOUT)?;
        ensure!(reply == "cut", "EXT4_IOC_SHUTDOWN {reply}");
        Ok(())
    }

    /// Unmounts the disk. No process may have a file on it open.
    pub fn unmount(&mut self) -> Result<()> {
        self.close_helper();
        // Retry, because another process may briefly open a file.
        let mut outcome = Ok(());
        poll_until(TIMEOUT, RETRY_BACKOFF, || {
            outcome = run(Command::new("umount").arg(self.path("disk")));
            outcome.is_ok()
        });
        outcome?;
        self.mounted = false;
        Ok(())
    }

    fn close_helper(&mut self) {
        if let Some(mut helper) = self.helper.take() {
            helper.process.kill().ok();
        }
    }
}

impl Drop for CutDisk {
    fn drop(&mut self) {
        self.close_helper();
        // Unmount lazily: an exiting process may still hold files. This also frees the loop device.
        if self.mounted {
            let mut umount = Command::new("umount");
            umount.arg("-l").arg(self.path("disk")).status().ok();
        }
        let mut umount = Command::new("umount");
        umount.arg("-l").arg(self.path("memory")).status().ok();
    }
}

impl Helper {
    fn start(at: &Path) -> Result<Self> {
        let mut command = Command::new("perl");
        command.args(["-e", HELPER]).arg(at);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::new(command.spawn().context("perl")?);
        let stdin = process.child().stdin.take().context("no input")?;
        let stdout = process.child().stdout.take().context("no output")?;
        let mut helper = Self {
            process,
            stdin,
            stdout,
        };
        let reply = read_line(&mut helper.stdout, TIMEOUT)?;
        ensure!(reply == "ready", "the helper printed {reply}");
        Ok(helper)
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("{command:?}"))?;
    if !output.status.success() {
        let reply = String::from_utf8_lossy(&output.stderr);
        bail!("{command:?}: {}: {reply}", output.status);
    }
    Ok(())
}
