//! Error messages when the index cannot be opened.

use wiber_storage::RealDisk;

use super::*;

/// Opens an index, which must fail, and returns the error message.
fn open_error(dir: &Path, disk: Arc<dyn Disk>, log: &Log) -> String {
    let error = open(dir.to_owned(), disk, STAMP, LIMITS, log).err();
    error.expect("the index cannot be opened").to_string()
}

#[test]
fn the_error_names_the_file_that_cannot_be_opened() {
    let node = Node::open(MemoryDisk::new());
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("index");
    std::fs::write(&file, "no folder").expect("the write succeeds");
    let error = open_error(&file, Arc::new(RealDisk::new()), &node.log);
    assert!(error.contains(&file.display().to_string()), "{error}");

    // Create a directory where an index file should be, so that opening the index fails.
    for name in ["cut", "00000000000000000000.part"] {
        let dir = folder.path().join(format!("with-{name}"));
        std::fs::create_dir_all(dir.join(name)).expect("the directory is created");
        let error = open_error(&dir, Arc::new(RealDisk::new()), &node.log);
        assert!(error.contains(&format!("with-{name}/{name}: ")), "{error}");
    }
}
