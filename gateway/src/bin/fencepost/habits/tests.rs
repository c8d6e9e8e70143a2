use clap::CommandFactory;
use clap::error::ErrorKind;

use super::*;
use crate::arguments::Arguments;

fn root() -> Command {
    <Arguments as CommandFactory>::command()
}

fn translated(root: &Command, line: &str) -> Result<String, ForeignWord> {
    let words = translate(root, line.split_whitespace().map(OsString::from))?;
    Ok(words.join(OsStr::new(" ")).into_string().unwrap())
}

/// The words that select a command of the table.
fn prefix(command: &str) -> &str {
    command.trim_start_matches(ROOT)
}

/// Fails unless clap accepts the line, apart from required arguments that it lacks.
fn assert_parses(root: &mut Command, line: &str) {
    let words = line.split_whitespace().map(|word| match word {
        "N" | "MS" => "1",
        "s@MS" => "s@1",
        "FILE" => "/dev/null",
        "HOST:PORT" => "127.0.0.1:1",
        "URL" => "http://registry",
        word => word,
    });
    let parsed = root.try_get_matches_from_mut([ROOT].into_iter().chain(words));
    if let Err(error) = parsed {
        let is_accepted = matches!(
            error.kind(),
            ErrorKind::DisplayHelp
                | ErrorKind::DisplayVersion
                | ErrorKind::MissingRequiredArgument
                | ErrorKind::MissingSubcommand
        );
        assert!(is_accepted, "{line}: {error}");
    }
}

#[test]
fn every_spelling_in_the_table_is_ours() {
    let mut root = root();
    root.build();
    let mut parser = root.clone();
    for row in table::rows() {
        for name in row.commands.split(", ") {
            let mut path = prefix(name).split_whitespace();
            let Some(command) = path.try_fold(&root, Command::find_subcommand) else {
                assert!(name == "table" && !cfg!(feature = "postgres"), "{name}");
                continue;
            };
            let has_flag = |word: &str| {
                command.get_arguments().any(|it| {
                    it.get_long().is_some_and(|it| word == format!("--{it}"))
                        || it.get_short().is_some_and(|it| word == format!("-{it}"))
                })
            };
            match row.action {
                // An earlier row takes the address of `doctor`.
                Action::Replace("--bootstrap-server") if name == "doctor" => {}
                Action::Replace(ours) if ours.contains('=') => {
                    assert_parses(&mut parser, &format!("{name} {ours}"));
                }
                Action::Replace(ours) => {
                    let is_ours = has_flag(ours) || command.find_subcommand(ours).is_some();
                    assert!(is_ours, "{name} {ours}");
                }
                Action::KeepValue => assert!(command.get_positionals().count() > 0, "{name}"),
                Action::Drop => {}
                Action::Advise(advice) => {
                    for span in advice.split('`').skip(1).step_by(2) {
                        let start = if span.starts_with('-') { name } else { "" };
                        assert_parses(&mut parser, &format!("{} {}", prefix(start), prefix(span)));
                    }
                }
            }
        }
    }
}

#[test]
fn foreign_words_are_replaced_in_every_form() {
    let root = root();
    for (line, expected) in [
        ("version", "--version"),
        ("consume -t a", "consume a"),
        ("consume -Cqeta -gb", "consume -e a --group=b"),
        ("consume --topic=a --max-messages=1", "consume a --count=1"),
        ("topic --brokers b ls", "topic --bootstrap-server b list"),
        ("txn describe a", "txn describe --transactional-id=a"),
        (
            "txn -b a history b",
            "txn -b a history --transactional-id=b",
        ),
        ("group describe -s --group a", "group describe --state a"),
    ] {
        assert_eq!(translated(&root, line).as_deref(), Ok(expected));
    }
}

#[test]
fn our_own_words_and_values_are_unchanged() {
    let root = root();
    for line in [
        "consume ls -o -5 -K -t -f-t",
        "produce -k -t -- -t",
        "topic alter create -d -t",
        "topic describe consume produce",
        "txn describe --transactional-id ls",
        "drill --topic a -- app -t b --brokers c",
        "consume a --no-such-flag -t",
    ] {
        assert_eq!(translated(&root, line).as_deref(), Ok(line));
    }
}

/// From kcat 1.7.1, the reference of rpk, and the tools of Kafka 4.4. Each line has our command and
/// the flags of its counterparts.
const DOCUMENTED: &str = "\
fencepost: -C -P -L -Q -G -t -b -F -X -V
consume: -C -G -t -p -b -D -K -c -m -F -X -d -q -v -E -V -o -e -f -J -s -r -O -Z -u
consume: --balancer --fetch-max-bytes --fetch-max-partition-bytes --fetch-max-wait --format -g
consume: --group --meta-only -n --num --offset --partitions --pretty-print --print-control-records
consume: --rack --read-committed --regex --use-schema-registry --topic --include --partition
consume: --consumer-property --command-property --consumer.config --formatter --property
consume: --formatter-property --formatter-config --from-beginning --max-messages --timeout-ms
consume: --skip-message-on-error --key-deserializer --value-deserializer --enable-systest-events
consume: --isolation-level --config --config-opt --ignore-profile --profile --verbose --brokers
produce: -P -t -p -b -D -K -c -m -F -X -d -q -v -E -V -z -k -H -l -T -Z --acks --compression -f -o
produce: --allow-auto-topic-creation --delivery-timeout --format --header --key --max-message-bytes
produce: --output-format --partition --schema-id --schema-key-id --schema-key-type --schema-type
produce: --tombstone --topic --sync --compression-codec --batch-size --message-send-max-retries
produce: --retry-backoff-ms --timeout --request-required-acks --request-timeout-ms --max-block-ms
produce: --metadata-expiry-ms --max-memory-bytes --max-partition-memory-bytes --line-reader
produce: --socket-buffer-size --property --reader-property --reader-config --producer-property
produce: --command-property --producer.config
topic: --list --create --delete --alter --describe --topic --topic-id --config --delete-config
topic: --partitions --replication-factor --replica-assignment --under-replicated-partitions
topic: --unavailable-partitions --under-min-isr-partitions --at-min-isr-partitions --if-exists
topic: --topics-with-overrides --if-not-exists --exclude-internal --bootstrap-controller --all
topic: --partition-size-limit-per-response --entity-type --entity-name --entity-default --add-config
topic: --add-config-file --client --client-defaults --user --user-defaults --broker --ip --group
topic: --broker-defaults --broker-logger --ip-defaults --client-metrics --version
topic create: -d --dry --if-not-exists -p --partitions -r --replicas -c --topic-config --topic
topic list: -d --detailed -i --internal -r --regex
topic describe: -a --print-all -c --print-configs -p --print-partitions -s --print-summary --stable
topic alter: --append -d --delete --dry --no-confirm -s --set --subtract -n --num
topic delete: -r --regex --topic
topic delete-records: -f --from-file --no-confirm -o --offset -p --partitions
group: --group --topic --all-topics --list --describe --all-groups --delete --reset-offsets
group: --delete-offsets --dry-run --execute --export --to-offset --from-file --to-datetime
group: --by-duration --to-earliest --to-latest --to-current --shift-by --members --verbose
group: --offsets --state --type --validate-regex
group list: -s --states
group describe: -i --instance-ID -c --print-commits -t --print-lag-per-topic -s --print-summary -r
group delete-offsets: -f --from-file -t --topic --group
group reset-offsets: --allow-new-topics --to --to-file --to-group --topics --group
txn describe: --transactional-id -p --print-partitions
txn describe-producers: --broker-id --topic --partition -a --all -p --partitions -t --topics
txn force-terminate: --transactionalId
acl: --topic --cluster --group --transactional-id --idempotent --delegation-token --add --remove
acl: --resource-pattern-type --list --operation --allow-principal --deny-principal --principal
acl: --allow-host --deny-host --producer --consumer --force --user-principal --help-operations
acl add: --allow-role --deny-role --registry-global --registry-subject --idempotent --force
acl delete: -d --dry --no-confirm -f --print-filters
acl list: --allow-host --allow-principal --deny-host --deny-principal --operation --subsystem
user set: --mechanism --password --new-password";

#[test]
fn every_documented_flag_works_or_has_advice() {
    let root = root();
    let mut parser = root.clone();
    for line in DOCUMENTED.lines() {
        let (command, flags) = line.split_once(": ").unwrap();
        for flag in flags.split(' ') {
            let Ok(ours) = translated(&root, &format!("{} {flag}", prefix(command))) else {
                continue;
            };
            let words = [ROOT].into_iter().chain(ours.split(' '));
            let error = parser.try_get_matches_from_mut(words).err();
            let kind = error.map(|it| it.kind());
            assert_ne!(kind, Some(ErrorKind::UnknownArgument), "{command} {flag}");
        }
    }
}
