//! Copies group configs for `fencepost mirror`.

use std::collections::BTreeMap;

use gateway_client::configs::{self, GROUP_RESOURCE};
use gateway_commands::output::Failure;

use super::Run;
use crate::group_configs::{DEAD_LETTER_TOPIC, DELIVERY_KEYS, read_both, to_copy, value};
use crate::portable::Configs;
use crate::select::{self, GroupOffsets, ShareGroups};

impl Run<'_> {
    /// Logs every config that is not copied. Returns the reasons that affect a share group's
    /// deliveries.
    pub(super) async fn copy_group_configs(
        &mut self,
        groups: &BTreeMap<String, GroupOffsets>,
        share_groups: &ShareGroups,
    ) -> Result<Vec<String>, Failure> {
        let mut blockers = Vec::new();
        if self.mirrors().is_empty() {
            return Ok(blockers);
        }
        let mut names = self
            .arguments
            .selection
            .configured_groups(&mut self.source)
            .await?;
        // A group that is on the target, and reads no mirror, has moved already.
        for listing in select::list(&mut self.target).await? {
            names.remove(&listing.group);
        }
        names.extend(groups.keys().chain(share_groups.keys()).cloned());
        for (name, both) in read_both(&mut self.source, &mut self.target, names).await? {
            let is_share = share_groups.contains_key(&name);
            let problems = match both {
                Ok(both) => {
                    if let Some(topic) = value(&both[0], DEAD_LETTER_TOPIC).map(str::trim)
                        && !self.topics.contains_key(topic)
                        && !self.target.cluster.topics.contains_key(topic)
                    {
                        self.progress.warn(&format!(
                            "group {name}: its dead-letter topic {topic} is neither selected nor \
                             on the target; without it, the group will pause"
                        ));
                    }
                    self.set_group_configs(&name, to_copy(&both, is_share))
                        .await?
                }
                Err(reason) => vec![(true, format!("group configs are not copied: {reason}"))],
            };
            for (affects_delivery, reason) in problems {
                self.progress.warn(&reason);
                blockers.extend((is_share && affects_delivery).then_some(reason));
            }
        }
        Ok(blockers)
    }

    /// Sets the configs one by one, so that a rejected one does not stop the others. Returns
    /// whether each rejected one affects delivery, and the reason.
    async fn set_group_configs(
        &mut self,
        name: &str,
        mut pending: Configs,
    ) -> Result<Vec<(bool, String)>, Failure> {
        let dry_run = self.arguments.dry_run;
        loop {
            let (count, mut rejected) = (pending.len(), Vec::new());
            for (key, value) in std::mem::take(&mut pending) {
                let context = format!("group {name}: {key}={value} is not copied");
                let affects_delivery = DELIVERY_KEYS.contains(&key.as_str());
                let config = Configs::from([(key, value)]);
                let set = self.target.with_retries(async |it| {
                    configs::set(it, GROUP_RESOURCE, name, &config, dry_run, &context).await
                });
                if let Err(failure) = set.await.map_err(Failure::from) {
                    if failure.is_transient() {
                        return Err(failure);
                    }
                    rejected.push((affects_delivery, failure.to_string()));
                    pending.extend(config);
                }
            }
            // A heartbeat interval may become valid once the session timeout is set.
            if pending.len() == count {
                return Ok(rejected);
            }
        }
    }
}
