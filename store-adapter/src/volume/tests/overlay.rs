//! Changes are visible through an overlay, and leave the underlying volume unmodified.

use std::sync::Arc;

use bytes::Bytes;

use super::path;
use crate::volume::{MemoryVolume, Overlay, Volume, VolumePath, block_on};

async fn put(volume: &dyn Volume, name: &str, text: &'static str) {
    let file = volume.create_new(&path(name)).await.unwrap();
    file.write_at(0, &[Bytes::from_static(text.as_bytes())])
        .await
        .unwrap();
}

async fn text(volume: &dyn Volume, name: &str) -> Option<String> {
    match volume.read(&path(name), 100).await {
        Ok(bytes) => Some(String::from_utf8(bytes.to_vec()).unwrap()),
        Err(error) => {
            assert!(error.is_not_found(), "{error}");
            None
        }
    }
}

async fn names(volume: &dyn Volume, dir: &VolumePath) -> Vec<String> {
    let entries = volume.list(dir).await.unwrap();
    entries.into_iter().map(|entry| entry.name).collect()
}

#[test]
fn changes_are_visible_only_in_the_overlay() {
    block_on(async {
        let lower: Arc<dyn Volume> = Arc::new(MemoryVolume::new());
        lower.create_dir_all(&path("d/empty")).await.unwrap();
        for (name, content) in [("d/a", "a"), ("d/b", "b"), ("d/c", "c"), ("e", "e")] {
            put(lower.as_ref(), name, content).await;
        }
        let overlay = Overlay::new(Arc::clone(&lower));
        let taken = overlay.create_new(&path("d/a")).await.unwrap_err();
        assert_eq!(taken.to_string(), "d/a: already exists");
        let file = overlay.open(&path("d/a")).await.unwrap();
        assert!(file.write_at(0, &[Bytes::from_static(b"x")]).await.is_err());
        file.sync_data().await.unwrap();
        // Replace, rename, modify, unlink and recreate files of the underlying volume.
        put(&overlay, "d/t", "new a").await;
        overlay.rename(&path("d/t"), &path("d/a")).await.unwrap();
        overlay
            .rename(&path("d/b"), &path("d/moved"))
            .await
            .unwrap();
        let file = overlay.open_write(&path("d/c")).await.unwrap();
        file.write_at(1, &[Bytes::from_static(b"!")]).await.unwrap();
        overlay.remove(&path("e")).await.unwrap();
        assert!(overlay.remove(&path("e")).await.unwrap_err().is_not_found());
        put(&overlay, "e", "another").await;
        overlay.remove(&path("e")).await.unwrap();
        overlay.remove_dir(&path("d/empty")).await.unwrap();
        assert!(overlay.remove_dir(&path("d")).await.is_err());
        overlay.create_dir_all(&path("made")).await.unwrap();
        put(&overlay, "made/f", "f").await;
        for (name, content) in [
            ("d/a", Some("new a")),
            ("d/b", None),
            ("d/moved", Some("b")),
            ("d/c", Some("c!")),
            ("d/t", None),
            ("e", None),
            ("made/f", Some("f")),
        ] {
            assert_eq!(text(&overlay, name).await.as_deref(), content, "{name}");
            assert_eq!(overlay.open(&path(name)).await.is_ok(), content.is_some());
        }
        assert_eq!(names(&overlay, &path("d")).await, ["a", "c", "moved"]);
        assert_eq!(names(&overlay, &VolumePath::root()).await, ["d", "made"]);
        let gone = overlay.list(&path("d/empty")).await.unwrap_err();
        assert!(gone.is_not_found());

        assert_eq!(names(lower.as_ref(), &VolumePath::root()).await, ["d", "e"]);
        assert_eq!(
            names(lower.as_ref(), &path("d")).await,
            ["a", "b", "c", "empty"]
        );
        for (name, content) in [("d/a", "a"), ("d/b", "b"), ("d/c", "c"), ("e", "e")] {
            assert_eq!(text(lower.as_ref(), name).await.as_deref(), Some(content));
        }
    });
}
