//! Lists of repositories. The supervisor's index says which ones are in a state, and the database has the rest.

use super::Api;
use crate::{
    access::Role,
    model::{Availability, FullPage, FullRepository, Repository, RepositoryAccess, RepositoryState, named},
    operations::parsed,
    refusal::Refusal,
    target,
};
use actix_web::{HttpRequest, HttpResponse, web};
use quorate::{
    Error, Supervisor,
    rules::{
        health::Verdict,
        ids::{RelativePath, RepositoryId, Storage, VirtualStorage},
        inspection::{self, Assessment, Conditions, ReplicaRole},
        quorum::Access,
    },
    store::{ListedRepository, RepositorySearch},
};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::Instant;

type Answered = Result<HttpResponse, Refusal>;

/// Default number of repositories on a page.
const PAGE_DEFAULT: usize = 100;
/// The highest `limit`.
const PAGE_MAX: usize = 1_000;
/// How long one page searches. It ends with what was found, and the next page continues.
const SEARCH: Duration = Duration::from_millis(500);
/// Maximum number of repositories that are sorted by path at once. More are found on the way along all paths.
const SORTED_MAX: usize = 20_000;

/// The part of a list to return.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    virtual_storage: Option<String>,
    /// Only repositories in this state or a worse one.
    state: Option<RepositoryState>,
    /// Only repositories with exactly this access.
    access: Option<RepositoryAccess>,
    /// Only repositories that are under-replicated, or only the others.
    under_replicated: Option<bool>,
    /// Only repositories with this primary.
    primary: Option<String>,
    /// Only repositories with a replica on this node.
    node: Option<String>,
    /// Only repositories with a higher id.
    after: Option<i64>,
    limit: Option<usize>,
}

/// The same for a list in order of path.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PathSelection {
    virtual_storage: Option<String>,
    state: Option<RepositoryState>,
    access: Option<RepositoryAccess>,
    under_replicated: Option<bool>,
    primary: Option<String>,
    node: Option<String>,
    /// Only repositories whose path matches: `*` is any text, `?` any character.
    pattern: Option<String>,
    /// Only repositories with a later path.
    after: Option<String>,
    limit: Option<usize>,
}

/// Which repositories are listed.
struct Filter {
    of: VirtualStorage,
    state: Option<RepositoryState>,
    access: Option<RepositoryAccess>,
    under_replicated: Option<bool>,
    primary: Option<Storage>,
    node: Option<Storage>,
}

impl Filter {
    /// All repositories of a virtual storage, or those with this primary and with a replica on this node.
    fn new<C: Clone + Send + Sync + 'static>(
        at: &Supervisor<C>,
        virtual_storage: Option<&str>,
        [primary, node]: [Option<String>; 2],
    ) -> Result<Filter, Refusal> {
        let of = target::virtual_storage(virtual_storage, at)?;
        let storage = |field: &str, name: Option<String>| name.map(|name| parsed(field, &name)).transpose();
        let (primary, node) = (storage("primary", primary)?, storage("node", node)?);
        Ok(Filter { of, state: None, access: None, under_replicated: None, primary, node })
    }

    fn asks_for_access(&self) -> bool {
        self.state.is_some() || self.access.is_some() || self.under_replicated.is_some()
    }

    fn is_for_all(&self) -> bool {
        !self.asks_for_access() && self.primary.is_none() && self.node.is_none()
    }

    /// Says for each state whether it is wanted.
    fn finder(&self, conditions: &Conditions) -> impl FnMut(&inspection::RepositoryState) -> bool {
        let accepts = |found: Assessment| {
            self.state.is_none_or(|worst| state_of(&found) <= worst)
                && self.access.is_none_or(|access| access == found.access.into())
                && self.under_replicated.is_none_or(|wanted| wanted == found.is_under_replicated)
        };
        let mut assess = conditions.assessor();
        move |state| {
            state.virtual_storage == self.of
                && self.primary.as_ref().is_none_or(|primary| state.primary.as_ref() == Some(primary))
                && self.node.as_ref().is_none_or(|node| state.is_on(node))
                && (!self.asks_for_access() || accepts(assess(state)))
        }
    }

    /// Those of these repositories that are still wanted, as they are now.
    async fn shown<C: Clone + Send + Sync + 'static>(
        &self,
        at: &Supervisor<C>,
        conditions: &Conditions,
        listed: &[ListedRepository],
    ) -> Result<Vec<FullRepository>, Error> {
        let mut states = at.repository_states_of(&listed.iter().map(|one| one.repository).collect()).await?;
        let mut finds = self.finder(conditions);
        let shown = |one: &ListedRepository| {
            let state = states.remove(&one.repository).unwrap_or_else(|| {
                let up_to_date = one.placement(&self.of).up_to_date;
                let others = one.replicas.keys().filter(|storage| !up_to_date.contains(*storage)).cloned().collect();
                inspection::RepositoryState::new(self.of.clone(), one.primary.clone(), up_to_date, others)
            });
            finds(&state).then(|| repository(one, &state, conditions))
        };
        Ok(listed.iter().filter_map(shown).collect())
    }
}

fn page_size(limit: Option<usize>) -> Result<usize, Refusal> {
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    if (1..=PAGE_MAX).contains(&limit) {
        return Ok(limit);
    }
    Err(Refusal::invalid(format!("limit {limit} is not allowed: it must be 1 to {}", PAGE_MAX)))
}

/// `GET /api/v1/repositories`: in order of id.
pub(super) async fn by_id<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    selection: web::Query<Selection>,
) -> Answered {
    api.admit(&request, Role::Viewer)?;
    let Selection { virtual_storage, state, access, under_replicated, primary, node, after, limit } =
        selection.into_inner();
    let (limit, after) = (page_size(limit)?, after.map(RepositoryId));
    let filter = Filter::new(&api.supervisor, virtual_storage.as_deref(), [primary, node])?;
    let filter = Filter { state, access, under_replicated, ..filter };
    api.read(&request, move |at| async move {
        let conditions = at.conditions().await?;
        match at.repositories_in_state(after, limit, filter.finder(&conditions)).await? {
            Some(ids) => {
                let next = ids.last().filter(|_| ids.len() == limit).map(|last| last.0);
                let listed = at.repositories_by_id(&ids.into_iter().collect()).await?;
                Ok(FullPage { repositories: filter.shown(&at, &conditions, &listed).await?, next })
            }
            None => scan(&at, &filter, &conditions, after, limit).await,
        }
    })
    .await
}

/// Reads all repositories, for a store without an index.
async fn scan<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    filter: &Filter,
    conditions: &Conditions,
    after: Option<RepositoryId>,
    limit: usize,
) -> Result<FullPage<i64>, Error> {
    let began = Instant::now();
    let mut list = at.repositories_after(&filter.of, after);
    let mut repositories = Vec::new();
    loop {
        let (mut read, room) = (Vec::new(), limit - repositories.len());
        while read.len() < room
            && let Some(listed) = list.next().await.transpose()?
        {
            read.push(listed);
        }
        repositories.extend(filter.shown(at, conditions, &read).await?);
        let next = read.last().filter(|_| read.len() == room).map(|last| last.repository.0);
        if next.is_none() || repositories.len() == limit || began.elapsed() >= SEARCH {
            return Ok(FullPage { repositories, next });
        }
    }
}

/// `GET /api/v1/repositories/by-path`
pub(super) async fn by_path<C: Clone + Send + Sync + 'static>(
    api: web::Data<Api<C>>,
    request: HttpRequest,
    selection: web::Query<PathSelection>,
) -> Answered {
    api.admit(&request, Role::Viewer)?;
    let PathSelection { virtual_storage, state, access, under_replicated, primary, node, pattern, after, limit } =
        selection.into_inner();
    let limit = page_size(limit)?;
    let after = after.map(|after| after.parse::<RelativePath>()).transpose().map_err(Refusal::invalid)?;
    let filter = Filter::new(&api.supervisor, virtual_storage.as_deref(), [primary, node])?;
    let filter = Filter { state, access, under_replicated, ..filter };
    let mut search = RepositorySearch::new(filter.of.clone(), u32::try_from(limit).unwrap_or(u32::MAX));
    (search.pattern, search.after) = (pattern, after);
    api.read(&request, move |supervisor| async move { find(&supervisor, &filter, search, limit).await }).await
}

async fn find<C: Clone + Send + Sync + 'static>(
    at: &Supervisor<C>,
    filter: &Filter,
    mut search: RepositorySearch,
    limit: usize,
) -> Result<FullPage<String>, Error> {
    let (began, conditions) = (Instant::now(), at.conditions().await?);
    let mut repositories = Vec::new();
    if !filter.is_for_all() {
        let found = at.repositories_in_state(None, SORTED_MAX + 1, filter.finder(&conditions)).await?;
        if found.as_ref().is_some_and(Vec::is_empty) {
            return Ok(FullPage { repositories, next: None });
        }
        search.among = found.filter(|found| found.len() <= SORTED_MAX).map(|found| found.into_iter().collect());
        if search.among.is_none() {
            search.limit = u32::try_from(PAGE_MAX).unwrap_or(u32::MAX);
        }
    }
    loop {
        let read = at.repositories_search(&search).await?;
        repositories.extend(filter.shown(at, &conditions, &read).await?);
        if repositories.len() >= limit {
            repositories.truncate(limit);
            let next = repositories.last().map(|last| last.repository.path.clone());
            return Ok(FullPage { repositories, next });
        }
        let is_last = read.len() < search.limit as usize;
        search.after = read.last().filter(|_| !is_last).map(|last| last.relative_path.clone());
        if is_last || began.elapsed() >= SEARCH {
            return Ok(FullPage { repositories, next: search.after.map(|path| path.to_string()) });
        }
    }
}

fn state_of(found: &Assessment) -> RepositoryState {
    match found.access {
        Access::Unavailable | Access::ReadableOnly => RepositoryState::Unavailable,
        Access::Writable if found.is_at_risk() => RepositoryState::AtRisk,
        Access::Writable => RepositoryState::Ok,
    }
}

fn repository(
    listed: &ListedRepository,
    state: &inspection::RepositoryState,
    conditions: &Conditions,
) -> FullRepository {
    let (found, roles) = (conditions.assess(state), conditions.roles(state));
    let up_to_date = |holds: fn(Verdict) -> bool| {
        let is_meant = |storage: &&Storage| conditions.verdict(&state.virtual_storage, storage).is_some_and(holds);
        state.up_to_date.iter().filter(is_meant).map(ToString::to_string).collect()
    };
    let repository = Repository {
        repository: listed.repository.0,
        path: listed.relative_path.to_string(),
        state: state_of(&found),
        primary: listed.primary.as_ref().map(ToString::to_string),
        epoch: listed.epoch.map(|epoch| epoch.to_string()),
        up_to_date: up_to_date(|_| true),
        healthy: up_to_date(|verdict| verdict == Verdict::Healthy),
        outdated: named(&roles, ReplicaRole::Outdated),
    };
    FullRepository { repository, availability: Some(Availability::new(&found, &roles)) }
}
