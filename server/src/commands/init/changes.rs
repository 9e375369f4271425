//! Later changes of a cluster's directory: another host, and new certificates.

use super::{
    Files, Outcome,
    authority::{Authority, names_in},
    directory::{Directory, below},
    hosts::Host,
    instructions::Instructions,
    layout::{LAYOUT_FILE, Layout},
    systemd,
};
use crate::cli::print::note;
use std::{error::Error, fs};

fn read_layout(out: &Directory) -> Result<Layout, Box<dyn Error>> {
    let layout = serde_json::from_str(&out.read(LAYOUT_FILE)?);
    Ok(layout.map_err(|why| format!("{}: {why}", out.join(LAYOUT_FILE).display()))?)
}

fn read_authority(out: &Directory) -> Result<Authority, Box<dyn Error>> {
    let authority = Authority::read(&out.read("ca.pem")?, &out.read("ca.key")?);
    Ok(authority.map_err(|why| format!("ca.pem and ca.key in {}: {why}", out.path))?)
}

/// The files of one more storage node.
pub(super) fn add_host(out: &Directory, host: Host) -> Result<Outcome, Box<dyn Error>> {
    let mut layout = read_layout(out)?;
    if layout.nodes.contains(&host) || layout.hosts.contains(&host) || out.join(&format!("hosts/{host}")).exists() {
        return Err(format!("--add-host {host} is not allowed: it has its files already").into());
    }
    layout.nodes.push(host.clone());
    layout.check()?;
    let machines = layout.machines(&out.path);
    let new = machines.iter().find(|machine| *machine.host == host).ok_or("the layout lacks the new host")?;
    let has_files = |host: &Host| out.join(&format!("hosts/{host}")).exists();
    let model = machines.iter().find(|machine| machine.node.is_some() && has_files(machine.host));
    let model = model.ok_or_else(|| format!("{}/hosts has the files of no node", out.path))?;
    let of_model = |name: &str| out.read(&format!("hosts/{}/{name}", model.host));

    let mut own = read_authority(out)?.issue(vec![host.to_string()])?;
    // During a rotation these have two entries.
    for name in ["token", "ca.pem"] {
        own.insert(name.to_owned(), of_model(name)?);
    }
    own.extend(systemd::files(&layout, new));
    for (name, generated) in systemd::files(&layout, model) {
        if of_model(&name)? != generated {
            note(&format!(
                "warning: {name} of {} was edited. Edit that of {host}, too, before you copy it",
                model.host
            ));
        }
    }

    let mut files = below(&format!("hosts/{host}"), own);
    files.insert(LAYOUT_FILE.to_owned(), serde_json::to_string_pretty(&layout)? + "\n");
    Ok(Outcome { files, instructions: Instructions { layout: &layout, out: &out.path }.for_new_node(new) })
}

/// A new key and certificate for each host and for the clients, with the same names.
pub(super) fn renew(out: &Directory) -> Result<Outcome, Box<dyn Error>> {
    let authority = read_authority(out)?;
    let mut owners = vec!["client".to_owned()];
    for entry in fs::read_dir(out.join("hosts")).map_err(|why| format!("{}/hosts: {why}", out.path))? {
        let entry = entry?;
        owners.extend(entry.path().is_dir().then(|| format!("hosts/{}", entry.file_name().display())));
    }
    let mut files = Files::new();
    for owner in owners {
        let file = format!("{owner}/tls.pem");
        let names = names_in(&out.read(&file)?).map_err(|why| format!("{}: {why}", out.join(&file).display()))?;
        files.extend(below(&owner, authority.issue(names)?));
    }

    let mut instructions = format!("# Give {}/client to your clients. Nothing needs a restart.\n", out.path);
    if out.join(LAYOUT_FILE).exists() {
        let layout = read_layout(out)?;
        instructions += &Instructions { layout: &layout, out: &out.path }.copy(&layout.machines(&out.path));
    } else {
        instructions +=
            &format!("# Copy tls.pem and tls.key from each directory in {}/hosts to its machine.\n", out.path);
    }
    Ok(Outcome { files, instructions })
}
