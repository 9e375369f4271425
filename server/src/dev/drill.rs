//! `quorate dev drill`: finds out whether a program loses acknowledged writes in a crash. quorate cannot see that by itself, because it
//! replicates only what the program has written.

use super::{
    actions::Action,
    control,
    program::STEP_MAX,
    wait::{Failure, until},
};
use crate::cli::{
    Exit,
    print::{plain, say},
};
use futures_util::{StreamExt as _, future::join_all, stream};
use quorate_sidecar::ProcessGroup;
use std::{
    cell::{Cell, RefCell},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{self, AsyncReadExt as _},
    process::Command,
    signal::ctrl_c,
    time::{Instant, sleep, timeout},
};

const KEY: &str = "{key}";
/// The timeout of each command.
const COMMAND_MAX: Duration = Duration::from_secs(60);
/// How much of a failed command's error output is shown.
const ERRORS_MAX: u64 = 1_000;
/// The pause of a writer after a failure.
const BACKOFF: Duration = Duration::from_millis(20);
/// The writes that are acknowledged between two failovers, for each writer.
const WRITES_BETWEEN: usize = 5;
/// The search ends after so many lost keys, because the check of a missing key may wait for a timeout.
const LOST_MAX: usize = 20;

/// Test whether the program of `quorate dev --files` keeps its acknowledged writes through failovers
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: quorate dev drill --write 'redis-cli -e set {key} 1' --check 'redis-cli get {key} | grep -qx 1'"
)]
pub(crate) struct Drill {
    /// A shell command that writes {key}, which is lower-case letters and digits. It exits with 0 only if the program has acknowledged that
    #[arg(long, value_name = "COMMAND", value_parser = with_key)]
    write: String,
    /// A shell command that exits with 0 only if the program has {key}
    #[arg(long, value_name = "COMMAND", value_parser = with_key)]
    check: String,
    /// Number of concurrent writers
    #[arg(long, value_name = "NUMBER", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=256))]
    writers: u16,
    /// How often the primary is killed
    #[arg(long, value_name = "NUMBER", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    failovers: u16,
}

fn with_key(text: &str) -> Result<String, &'static str> {
    text.contains(KEY).then(|| text.to_owned()).ok_or("it must contain {key}")
}

/// What the writers have seen.
#[derive(Default)]
struct History {
    acknowledged: Vec<String>,
    failed: usize,
    last_failure: String,
    last_acknowledged_at: Option<Instant>,
    /// The longest time between two acknowledgements since the last report.
    gap: Duration,
}

impl Drill {
    /// Exits with 0 only if all acknowledged writes were found.
    pub(crate) async fn run(&self) -> Result<Exit, Failure> {
        if !control::is_reachable().await {
            return Ok(Exit::Unreachable);
        }
        tokio::select! {
            ended = self.play() => ended,
            _ = ctrl_c() => Err("the drill was interrupted".into()),
        }
    }

    async fn play(&self) -> Result<Exit, Failure> {
        self.try_commands().await?;
        let history = RefCell::default();
        let is_over = Cell::new(false);
        let writers = join_all((0..self.writers).map(|_| self.keep_writing(&history, &is_over)));
        let failovers = async {
            let ended = self.fail_over_repeatedly(&history).await;
            is_over.set(true);
            ended
        };
        tokio::join!(failovers, writers).0?;

        let History { acknowledged, failed, .. } = history.into_inner();
        say(&format!("{} writes acknowledged, {failed} failed; checking them…", acknowledged.len()));
        let lost = self.find_lost(&acknowledged).await;
        let Some(example) = lost.first() else {
            say("No acknowledged write was lost.");
            return Ok(Exit::Well);
        };

        // A program that is down fails each check, too.
        self.try_commands().await.map_err(|why| format!("the keys cannot be checked: {why}"))?;
        if shell(&self.check, example).await.is_ok() {
            return Err(format!("--check is not reliable: it has failed twice for {example}, and then found it").into());
        }
        let or_more = if lost.len() == LOST_MAX { " or more" } else { "" };
        say(&format!("Acknowledged writes were lost: {}{or_more}, such as {example}.", lost.len()));
        say(
            "The program must write to its files below {dir} before it responds. Look for a setting that makes it do so.",
        );
        Ok(Exit::Wrong)
    }

    /// A check that always succeeds would pass any program.
    async fn try_commands(&self) -> Result<(), Failure> {
        let key = new_key();
        shell(&self.write, &key).await.map_err(|why| format!("--write fails without any fault: {why}"))?;
        shell(&self.check, &key)
            .await
            .map_err(|why| format!("--check does not find a key that was just written: {why}"))?;
        match shell(&self.check, &new_key()).await {
            Ok(()) => {
                Err("--check succeeds for a key that was never written: it must exit with another code than 0".into())
            }
            Err(_) => Ok(()),
        }
    }

    async fn keep_writing(&self, history: &RefCell<History>, is_over: &Cell<bool>) {
        while !is_over.get() {
            let key = new_key();
            if let Err(why) = shell(&self.write, &key).await {
                history.borrow_mut().failed += 1;
                history.borrow_mut().last_failure = why.to_string();
                sleep(BACKOFF).await;
                continue;
            }
            let mut history = history.borrow_mut();
            history.acknowledged.push(key);
            if let Some(last) = history.last_acknowledged_at.replace(Instant::now()) {
                history.gap = history.gap.max(last.elapsed());
            }
        }
    }

    async fn fail_over_repeatedly(&self, history: &RefCell<History>) -> Result<(), Failure> {
        self.until_further_writes(history).await?;
        for number in 1..=self.failovers {
            let outcome = control::request(&Action::FailOver, 4 * STEP_MAX).await?;
            self.until_further_writes(history).await?;
            let gap = std::mem::take(&mut history.borrow_mut().gap).as_millis();
            say(&format!("failover {number} of {}: {outcome}; longest gap of writes {gap} ms", self.failovers));
        }
        Ok(())
    }

    async fn until_further_writes(&self, history: &RefCell<History>) -> Result<(), Failure> {
        let wanted = history.borrow().acknowledged.len() + WRITES_BETWEEN * usize::from(self.writers);
        until(STEP_MAX, "further writes are acknowledged", async || {
            let history = history.borrow();
            if history.acknowledged.len() >= wanted { Ok(()) } else { Err(history.last_failure.as_str().into()) }
        })
        .await
    }

    async fn find_lost<'a>(&self, keys: &'a [String]) -> Vec<&'a String> {
        let is_missing = async |key| shell(&self.check, key).await.is_err();
        // The second check tells a loss from a connection that has failed.
        let checks =
            stream::iter(keys).map(async |key| (is_missing(key).await && is_missing(key).await).then_some(key));
        checks.buffered(self.writers.into()).filter_map(async |lost| lost).take(LOST_MAX).collect().await
    }
}

/// Valid as a name in most programs, and safe in a shell.
fn new_key() -> String {
    format!("drill{:016x}", uuid::Uuid::new_v4().as_u64_pair().1)
}

/// Runs one of the user's commands. Fails with the beginning of its error output.
async fn shell(command: &str, key: &str) -> Result<(), Failure> {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(command.replace(KEY, key)).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut group = ProcessGroup::spawn(&mut shell)?;
    let mut pipe = group.leader.stderr.take().ok_or("it has no error output")?;

    let mut errors = Vec::new();
    let read = async {
        (&mut pipe).take(ERRORS_MAX).read_to_end(&mut errors).await?;
        io::copy(&mut pipe, &mut io::sink()).await
    };
    // A process that it leaves behind may keep the pipe open.
    let ended = tokio::select! {
        biased;
        Err(error) = read => return Err(error.into()),
        ended = timeout(COMMAND_MAX, group.leader.wait()) => ended,
    };
    match ended.map_err(|_| format!("it has not ended within {COMMAND_MAX:?}"))?? {
        status if status.success() => Ok(()),
        status => Err(format!("{status} {}", plain(String::from_utf8_lossy(&errors).trim())).trim_end().into()),
    }
}
