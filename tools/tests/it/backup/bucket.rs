//! Backups in an S3-compatible bucket.

use super::*;
use crate::migrate::fill;

#[test]
#[ignore = "needs `minio` in PATH; `.ci/run backup` runs it"]
fn minio_holds_a_chain_of_backups() {
    let place = TestDirectory::new("backup-minio").expect("the server is built");
    let address = format!("127.0.0.1:{}", free_port().expect("a port is free"));
    std::fs::create_dir_all(place.dir.join("minio/bucket")).expect("it is writable");
    let mut minio = Command::new("minio");
    minio
        .args(["server", "--quiet", "--address", &address, "--certs-dir", "certs", "minio"])
        .current_dir(&place.dir);
    minio.envs([
        ("MINIO_ROOT_USER", "test-user"),
        ("MINIO_ROOT_PASSWORD", "test-secret"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_BROWSER", "off"),
    ]);
    let _minio = Process(minio.stdout(Stdio::null()).spawn().expect("minio is installed"));

    let mut node = place.start("data");
    fill(&mut node.client);
    write_large(&mut node.client, 10);
    let from = format!("--from s3://bucket/some+where/pinion --s3-endpoint http://{address}");
    let create = format!("backup create {} --address {}", from.replace("--from", "--to"), node.address);
    within(60, || place.output(&create)).expect("MinIO starts");
    call(&mut node.client, "DEL large:3");
    place.says(&create, "0 rows written, 1 deleted");
    place.says(&format!("backup verify {from}"), "all 2 restore points are sound");
    place.assert_restores(&from, "restored", &node);
    place.says(&format!("{create} --full"), "full backup");
    place.says(
        &format!("backup prune {from} --before 2999-01-01T00:00:00Z"),
        "deleted 2 restore points and 2 layers",
    );
    place.says(&format!("backup verify {from}"), "all 1 restore points are sound");

    place.fails(&create.replace("s3://bucket", "s3://other"), "NoSuchBucket");
    let denied = place.command(&create).env("AWS_SECRET_ACCESS_KEY", "wrong").output().expect("it runs");
    assert!(String::from_utf8_lossy(&denied.stderr).contains("SignatureDoesNotMatch"), "{denied:?}");
}

#[test]
fn a_wrong_destination_is_explained() {
    let Some(place) = TestDirectory::new("backup-destination") else { return };
    let endpoint = format!("--s3-endpoint http://127.0.0.1:{}", free_port().expect("a port is free"));
    place.fails("backup list --from missing", "it is not a directory");
    place.fails("backup list --from ftp://bucket", "ftp:// is not supported");
    place.fails(
        &format!("backup list --from s3://user:secret@bucket {endpoint}"),
        "expected s3://BUCKET/PREFIX",
    );
    place.fails("backup list --from s3://bucket --s3-endpoint 127.0.0.1:9", "must be a URL");
    let mut anonymous = place.command(&format!("backup list --from s3://bucket {endpoint}"));
    let output = anonymous.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").output().expect("it runs");
    assert!(String::from_utf8_lossy(&output.stderr).contains("there are no credentials"), "{output:?}");
}
