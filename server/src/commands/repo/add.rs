//! `quorate repo add`

use crate::cli::{
    Cli, Exit, How, Trouble,
    change::{self, confirm},
    client::{Body, Client, query},
    directory::Directory,
    print::note,
};
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{
    HeaderMap, Response,
    body::{Bytes, Frame, Incoming},
};
use quorate_server::{
    model::Answer,
    operations::{Operation, OperationReport},
};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{sync::mpsc, time::timeout};

/// How long the body of a report may take after its headers.
const REPORT_MAX: Duration = Duration::from_secs(30);

/// Record a new repository, or with --replica one whose data exists
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: quorate repo add group/project.git --reason 'new project'")]
pub(crate) struct Add {
    /// Its path
    path: String,
    /// Its virtual storage, if there are several
    #[arg(long, value_name = "NAME")]
    virtual_storage: Option<String>,
    /// A node that has its latest data; repeat it for several. Other nodes catch up. Without it the repository must be empty
    #[arg(long = "replica", value_name = "NODE")]
    replicas: Vec<String>,
    /// Begin with a copy of this local directory, whose program is stopped. Needs sidecars with --files
    #[arg(long, value_name = "DIRECTORY", conflicts_with_all = ["replicas", "expect"])]
    from_directory: Option<PathBuf>,
    #[command(flatten)]
    how: How,
}

impl Add {
    pub(crate) fn run(self, cli: &Cli) -> Result<Exit, Trouble> {
        if let Some(root) = &self.from_directory {
            return self.import(root, cli);
        }
        let Self { path, virtual_storage, replicas, .. } = self;
        self.how.operation(Operation::RepoAdd { path, virtual_storage, replicas }).run(cli)
    }

    fn import(&self, root: &Path, cli: &Cli) -> Result<Exit, Trouble> {
        let directory = Directory::check(root).map_err(unusable)?;
        for line in directory.describe() {
            note(&line);
        }
        let reason = self.how.reason.clone().unwrap_or_else(|| "import of a directory".to_owned());
        let wanted = query([
            ("virtual_storage", self.virtual_storage.clone()),
            ("path", Some(self.path.clone())),
            ("reason", Some(reason)),
        ]);
        let request = format!("snapshot?{wanted}&new=true");
        cli.ask(async |client, printer| {
            let mut report =
                body(client.open("PUT", &format!("{request}&dry_run=true"), Bytes::new(), "").await?).await?;
            if !self.how.dry_run {
                if !self.how.yes {
                    confirm(&change::report(&report)?.text, &[], client).await?;
                }
                report = upload(client, &request, directory).await?;
            }
            let rows = |answer: &Answer<OperationReport>| change::result(&answer.data);
            printer.answer(&report, rows, |answer, _| change::text(&answer.data, &self.how))?;
            Ok(Exit::Well)
        })
    }
}

fn unusable(error: io::Error) -> Trouble {
    Trouble::new(Exit::Refused, format!("nothing was changed: {error}"))
}

async fn body(response: Response<Incoming>) -> Result<Bytes, Trouble> {
    let body = timeout(REPORT_MAX, response.into_body().collect()).await.ok().and_then(Result::ok);
    Ok(body.ok_or_else(|| Trouble::new(Exit::Unknown, "the supervisor's response has broken off"))?.to_bytes())
}

async fn upload(client: &Client, request: &str, directory: Directory) -> Result<Bytes, Trouble> {
    let (chunks, mut queue) = mpsc::channel(2);
    let (failure, failed) = std::sync::mpsc::channel();
    // Not joined, because it may wait for a supervisor that reads no more. The upload ends only after its error is sent.
    std::thread::spawn(move || directory.send(chunks.clone()).map_err(|error| failure.send(error)));
    let frames = stream::poll_fn(move |context| queue.poll_recv(context)).map(|chunk| Ok(Frame::data(chunk)));
    let response = client.transfer("PUT", request, HeaderMap::new(), Body::new(StreamBody::new(frames))).await;
    match (response, failed.try_recv()) {
        (Ok(response), _) => body(response).await,
        (Err(_), Ok(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(unusable(error)),
        (Err(why), _) if why.exit == Exit::Unknown => {
            Err(Trouble { text: format!("it has all its files or does not exist, so run this again: {why}"), ..why })
        }
        (Err(why), _) => Err(why),
    }
}
