//! Memory, descriptors, files and disk use level off under a steady load.

#[test]
#[ignore = "stage soak: takes 30 minutes"]
fn resources_level_off() {
    tests::bench::steady::soak(blackbox::env_number("SOAK_MINUTES", 30).unwrap()).unwrap();
}
