//! Random cuts, checkpoints, restarts, snapshots and power cuts, against files in memory. `SEEDS` sets the number of histories.

use super::*;
use crate::tree::Tree;
use fastrand::Rng;
use std::collections::BTreeMap;

const IDS: u128 = 12;

#[derive(Clone, Default, PartialEq)]
struct Model {
    tree: Tree,
    files: BTreeMap<Ino, Vec<u8>>,
    rows: BTreeMap<RequestId, Row>,
    position: String,
}

fn offset(random: &mut Rng) -> usize {
    let within = [0, 1, BLOCK - 1, random.usize(..BLOCK), random.usize(..100)];
    random.usize(..2) * BLOCK + random.choice(within).unwrap()
}

fn resize(file: &mut Vec<u8>, size: usize) {
    file.extend(vec![0; size]);
    file.truncate(size);
}

impl Model {
    async fn of(node: &Node) -> Self {
        let position = node.images.position(PATH).await.unwrap();
        if position.is_empty() {
            return Self::default();
        }
        let reader = node.reader();
        let tree = reader.tree().unwrap();
        let files = tree.inodes.iter().filter_map(|(ino, inode)| match inode.content {
            Content::File { size } => Some((*ino, node.read(*ino, 0, size as usize).unwrap())),
            _ => None,
        });
        let ids = (0..IDS).map(RequestId).filter(|id| reader.has_row(*id));
        let rows = ids.map(|id| (id, reader.row(id).unwrap().unwrap())).collect();
        Self { files: files.collect(), tree, rows, position }
    }

    fn change(&mut self, random: &mut Rng) -> Vec<Operation> {
        let Some((&ino, file)) = self.files.iter_mut().nth(random.usize(..3)) else {
            self.files.insert(self.tree.next, Vec::new());
            return create(self.tree.next);
        };
        let start = offset(random);
        match random.u8(..10) {
            0 => {
                self.files.remove(&ino);
                vec![
                    Operation::Link { parent: ROOT, name: ino.to_string().into(), target: None },
                    Operation::Free { ino },
                ]
            }
            1 => vec![Operation::SetAttributes { ino, attributes: Attributes { mode: 0, modified: random.i64(..) } }],
            2 | 3 => {
                resize(file, start);
                vec![Operation::Resize { ino, size: start as u64 }]
            }
            kind => {
                let length = offset(random) / random.choice([1, 8, 64]).unwrap();
                let data = if kind == 4 { vec![0; length].into() } else { noise(random.u64(..), length) };
                resize(file, file.len().max(start + length));
                file[start..start + length].copy_from_slice(&data);
                vec![Operation::Write { ino, offset: start as u64, data }]
            }
        }
    }

    async fn cut(&mut self, node: &Node, random: &mut Rng) {
        let opens = self.position.is_empty() || random.u8(..10) == 0;
        let mut cut = if opens { opening(random.u64(..)) } else { node.next() };
        for _ in 0..random.u8(..5) {
            let operations = self.change(random);
            operations.iter().for_each(|operation| self.tree.apply(operation).unwrap());
            cut.operations.extend(operations);
            let row = if random.bool() { Row::Begun } else { Row::Responded(noise(random.u64(..), random.usize(..9))) };
            cut.rows.push((RequestId(random.u128(..IDS)), row));
        }
        cut.elapsed = Duration::from_secs(random.u64(..10));
        self.rows.extend(cut.rows.clone());
        self.position = format!("{}-{}", cut.run, cut.sequence);
        node.send(&cut).await.unwrap();
    }
}

/// What the histories have played.
#[derive(Debug, Default)]
struct Exercised {
    imports: usize,
    power_cuts_during_steps: usize,
}

async fn history(seed: u64, exercised: &mut Exercised) {
    let random = &mut Rng::with_seed(seed);
    let mut nodes = [0, 1].map(|_| (Node::at(TempDir::new().unwrap(), random.u64(..)), Model::default()));
    for step in 0..30 {
        nodes.rotate_left(random.usize(..2));
        let [(node, model), (source, of_source)] = &mut nodes;
        source.disk.lock().unwrap().risk = 0.0;
        node.disk.lock().unwrap().risk = 0.2;
        let before = model.clone();
        match random.u8(..20) {
            0..3 => node.store(Store::begin_checkpoint).unwrap(),
            3 => node.restart(),
            4..7 => {
                *model = of_source.clone();
                let digest = source.digest().await;
                let export = source.export().await;
                for _ in 0..2 {
                    source.checkpoint().unwrap();
                    of_source.cut(source, random).await;
                }
                node.import(export).await.unwrap();
                exercised.imports += 1;
                assert_eq!(node.digest().await, digest, "seed {seed}, step {step}");
                assert_ne!(source.digest().await, digest);
            }
            7 => {
                node.images.remove(PATH).await.unwrap();
                *model = Model::default();
            }
            _ => model.cut(node, random).await,
        }
        assert!(Model::of(node).await == *model, "seed {seed}, step {step}");

        node.disk.lock().unwrap().risk = 0.0;
        let during = std::mem::take(&mut node.disk.lock().unwrap().copies);
        exercised.power_cuts_during_steps += during.len();
        for copy in during {
            let mut recovered = Node::at(copy, seed);
            let mut found = Model::of(&recovered).await;
            assert!(found == before || found == *model, "seed {seed}, a power cut during step {step}");
            found.cut(&recovered, &mut Rng::with_seed(seed + step)).await;
            recovered.restart();
            assert!(Model::of(&recovered).await == found, "seed {seed}, after the recovery from step {step}");
        }
        let after = node.disk.lock().unwrap().power_cut();
        assert!(Model::of(&Node::at(after, seed)).await == *model, "seed {seed}, a power cut after step {step}");
    }
}

#[tokio::test]
async fn images_match_a_model_across_snapshots_restarts_and_power_cuts() {
    let seeds = std::env::var("SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let mut exercised = Exercised::default();
    for seed in 0..seeds {
        history(seed as u64, &mut exercised).await;
    }
    assert!(exercised.imports > seeds && exercised.power_cuts_during_steps > 4 * seeds, "{exercised:?}");
}
