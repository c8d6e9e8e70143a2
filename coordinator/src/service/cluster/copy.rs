//! Copies the state of a stopped cluster from one volume to another.

use std::collections::BTreeSet;
use std::error::Error;

use futures_util::{TryStreamExt as _, stream};
use store_adapter::volume::{Volume, VolumeError, VolumePath};

use crate::volume::layout::{self, StateFile};

const FILE_MAX: u64 = 512 << 20;
/// Files that are copied at a time. A database commits them together.
const CONCURRENCY: usize = 16;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Whether an entry is no part of the state: a temp file, reserved space, or another program's.
fn is_skipped(dir: &VolumePath, name: &str) -> bool {
    if *dir == layout::offsets_dir() {
        return layout::offsets_group(name).is_none();
    }
    layout::is_foreign(name)
        || layout::is_probe(name)
        || name.starts_with(".nfs")
        || (*dir == layout::cluster_dir() && name.starts_with("room-"))
}

/// The directories and the files of the state.
async fn walk(volume: &dyn Volume) -> Result<(Vec<VolumePath>, BTreeSet<VolumePath>), VolumeError> {
    let (root, mut unlisted) = (VolumePath::root(), Vec::new());
    for entry in volume.list(&root).await?.into_iter().filter(|it| it.is_dir) {
        let is_fixed = [layout::CLUSTER_DIR, layout::STORE_DIR].contains(&&*entry.name);
        match volume
            .open(&StateFile::TopicId(entry.name.clone()).path())
            .await
        {
            Err(error) if error.is_not_found() && !is_fixed => {}
            Err(_) if layout::is_foreign(&entry.name) => {}
            Err(error) if !error.is_not_found() => return Err(error),
            _ => unlisted.push(root.join(&entry.name)),
        }
    }
    let (mut dirs, mut files) = (Vec::new(), BTreeSet::new());
    while let Some(dir) = unlisted.pop() {
        for entry in volume.list(&dir).await? {
            match dir.join(&entry.name) {
                _ if is_skipped(&dir, &entry.name) => {}
                path if entry.is_dir => unlisted.push(path),
                path => drop(files.insert(path)),
            }
        }
        dirs.push(dir);
    }
    Ok((dirs, files))
}

/// Copies a file to the name `copy`, in place of one that an interrupted run may have left.
async fn copy_file(
    (from, to): (&dyn Volume, &dyn Volume),
    (path, copy): (&VolumePath, &VolumePath),
) -> Outcome {
    match to.remove(copy).await {
        Err(error) if !error.is_not_found() => return Err(error.into()),
        _ => {}
    }
    let file = if layout::is_private(path) {
        to.create_private(copy).await?
    } else {
        to.create_new(copy).await?
    };
    file.write_at(0, &[from.read(path, FILE_MAX).await?])
        .await?;
    Ok(file.sync_data().await?)
}

/// Copies the state, compares every file with its source, and returns their number. The target must
/// be empty, or hold an interrupted copy. Await it only in an I/O task.
///
/// # Errors
/// If the target holds other files, a volume fails, or the source changes meanwhile.
pub async fn copy_volume(from: &dyn Volume, to: &dyn Volume) -> Outcome<usize> {
    let (cluster, (dirs, files)) = (StateFile::Cluster.path(), walk(from).await?);
    let existing = walk(to).await?.1;
    if existing.contains(&cluster) {
        return Err("the target already holds a cluster".into());
    } else if let Some(path) = existing.difference(&files).next() {
        return Err(format!("the target is not empty: it contains {path}").into());
    }
    for dir in &dirs {
        to.create_dir_all(dir).await?;
    }
    // No broker starts until `cluster.json` has its name.
    let draft = layout::cluster_dir().join("~cluster.json");
    let pairs = || {
        let pair = |path| Ok((path, if path == &cluster { &draft } else { path }));
        stream::iter(files.iter().map(pair))
    };
    (pairs().try_for_each_concurrent(CONCURRENCY, |paths| copy_file((from, to), paths))).await?;
    for dir in &dirs {
        to.sync_dir(dir).await?;
    }
    let changed = "the copy differs from its source; stop all brokers, and copy again";
    let compared = pairs().try_for_each_concurrent(CONCURRENCY, |(path, copy)| async move {
        let is_equal = from.read(path, FILE_MAX).await? == to.read(copy, FILE_MAX).await?;
        is_equal.then_some(()).ok_or(format!("{path}: {changed}"))?;
        Outcome::Ok(())
    });
    compared.await?;
    if walk(from).await?.1 != files {
        return Err(changed.into());
    }
    to.rename(&draft, &cluster).await?;
    to.sync_dir(&cluster.parent()).await?;
    Ok(files.len())
}
