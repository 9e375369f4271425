//! `quorate decommission`

use crate::cli::{
    Cli, Exit, How, Node, Trouble,
    wait::{Left, Wait},
};
use quorate_server::{
    model::{Membership, PlacementOperation},
    words::quoted,
};

/// Move all replicas off a node, which may be dead. Exits with 0 when it can be switched off
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate decommission g1 --reason 'old hardware'")]
pub(super) struct Decommission {
    #[command(flatten)]
    node: Node,
    /// End the decommission. Replicas that have moved stay where they are
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    how: How,
}

impl Decommission {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        let Self { node: Node { node, virtual_storage }, cancel, wait, how } = self;
        let (name, of) = (node.clone(), virtual_storage.clone());
        let change = how.placement(PlacementOperation::Decommission { node, virtual_storage, cancel });
        if cancel {
            return change.run(cli);
        }
        wait.after(&change, cli, async |_, now| {
            let load = now
                .nodes
                .iter()
                .find(|one| one.storage == name && of.as_ref().is_none_or(|of| one.virtual_storage == *of));
            match load.map(|load| (load.membership, load.replicas, load.deletions)) {
                Some((Membership::Leaving, 0, deletions)) => Ok(Left::Deletions(deletions)),
                Some((Membership::Leaving, replicas, _)) => Ok(Left::Moves(replicas)),
                Some((Membership::Active, ..)) => {
                    Err(Trouble::new(Exit::Wrong, format!("the decommission of {name} was cancelled")))
                }
                _ => Ok(Left::Nothing(format!(
                    "{name} can be switched off.\nNext: quorate remove-node {}",
                    quoted(&name)
                ))),
            }
        })
    }
}
