//! Freeing a file in steps takes nothing from a name, a reader or a socket that still has it.

use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;

use store_adapter::volume::{PosixVolume, Shrink, Volume as _, VolumePath, block_on};

#[test]
fn only_a_file_that_nobody_has_is_shrunk() {
    let dir = tempfile::tempdir().unwrap();
    let (volume, path) = (
        PosixVolume::open(dir.path()).unwrap(),
        VolumePath::root().join("a"),
    );
    if !volume.is_local() || rustix::param::page_size() != 4096 {
        return blackbox::skip("needs ext4 or XFS, and pages of 4 KiB");
    }
    std::fs::write(dir.path().join("a"), vec![7; (8 << 20) + 100]).unwrap();
    let held = block_on(volume.open_write(&path)).unwrap();
    let shrink = || {
        (
            block_on(held.shrink_unlinked()).unwrap(),
            block_on(held.size()).unwrap(),
        )
    };
    assert_eq!(shrink(), (Shrink::Done, (8 << 20) + 100));
    let mut range = block_on(volume.open(&path))
        .unwrap()
        .range((4 << 20) - 10_000, 20_000)
        .unwrap();
    block_on(volume.remove(&path)).unwrap();
    assert_eq!(shrink(), (Shrink::InUse, (8 << 20) + 100));

    let (sender, mut receiver) = UnixStream::pair().unwrap();
    assert_eq!(range.send(sender.as_fd()).unwrap(), 20_000);
    drop((range, sender));
    assert_eq!(
        [shrink(), shrink(), shrink()],
        [
            (Shrink::More, 8 << 20),
            (Shrink::More, 4 << 20),
            (Shrink::Done, 4 << 20)
        ]
    );
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).unwrap();
    assert!(received == vec![7; 20_000]);
}
