//! Decides where a server keeps its files in a `dir` that it may [share](super::sharing). Nothing here may do I/O.

/// What a server keeps on disk by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeps {
    /// Nothing: it is a cache.
    Nothing,
    /// Data, although no directive asks for that.
    Default,
    /// The dump that it names: `save` is given.
    Dump,
    /// The journal that it names: `appendonly yes` is given.
    Journal,
    /// A Raft log.
    RaftLog,
}

/// Where its files are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// In `dir` itself.
    Dir,
    /// In the folder of its `dbfilename`.
    Folder,
    /// In that folder, once its port is added to the name.
    FolderWithPort,
}

/// What `dir`, or a folder in it, tells of the last server there.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner {
    pub(crate) has_other_port: bool,
    /// Whether it has not stopped in order.
    pub(crate) is_running: bool,
    pub(crate) is_other_user: bool,
}

/// What a server knows before it claims anything.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Found {
    pub(crate) is_dir_chosen: bool,
    pub(crate) is_replica: bool,
    /// Whether the owner of `dir` has another `dbfilename`.
    pub(crate) is_dir_taken: bool,
    /// Whether a server has served from the folder of this `dbfilename`.
    pub(crate) has_folder: bool,
    pub(crate) in_dir: Owner,
    pub(crate) in_folder: Owner,
}

/// What a server knows of a place that another process has locked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Busy {
    pub(crate) place: Place,
    /// Whether this server has served from there.
    pub(crate) is_own: bool,
    pub(crate) has_other_dbfilename: bool,
    pub(crate) has_other_port: bool,
}

/// Chooses the place to try first.
pub(crate) fn first(keeps: Keeps, found: Found) -> Place {
    let needs_dir = matches!(keeps, Keeps::Journal | Keeps::RaftLog);
    let (place, owner) = if found.has_folder || found.is_dir_taken && !needs_dir {
        (Place::Folder, found.in_folder)
    } else {
        (Place::Dir, found.in_dir)
    };
    let is_other_server = !found.is_dir_chosen && owner.has_other_port;
    match keeps {
        Keeps::Nothing if is_other_server || owner.is_other_user => Place::FolderWithPort,
        // A replica would replace the data, and keep its source from starting there.
        Keeps::Default if is_other_server && (found.is_replica || owner.is_running) => {
            Place::FolderWithPort
        }
        _ => place,
    }
}

/// Chooses the place to try after a busy one; `None` refuses the start.
///
/// `has_own_journal` is asked only if it decides, because its probe of a lock can disturb a server that starts.
pub(crate) fn next(keeps: Keeps, busy: Busy, has_own_journal: impl Fn() -> bool) -> Option<Place> {
    let may_be_guest = busy.place == Place::Dir && busy.has_other_dbfilename;
    match keeps {
        // A server must not leave its tokens or its data behind because somebody else is in the way.
        Keeps::Nothing | Keeps::RaftLog => None,
        _ if busy.is_own => None,
        Keeps::Journal if may_be_guest && has_own_journal() => None,
        _ if may_be_guest => Some(Place::Folder),
        Keeps::Default if busy.has_other_port => Some(Place::FolderWithPort),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::Place::{Dir, Folder, FolderWithPort as Port};
    use super::*;

    /// The columns of both tables.
    const ALL: [Keeps; 5] =
        [Keeps::Nothing, Keeps::Default, Keeps::Dump, Keeps::Journal, Keeps::RaftLog];

    #[test]
    fn a_server_avoids_the_data_of_others_unless_its_settings_name_it() {
        let nobody = Owner { has_other_port: false, is_running: false, is_other_user: false };
        let stopped = Owner { has_other_port: true, ..nobody };
        let running = Owner { is_running: true, ..stopped };
        let killed_self = Owner { is_running: true, ..nobody };
        let other_user = Owner { is_other_user: true, ..nobody };
        let empty = Found {
            is_dir_chosen: false,
            is_replica: false,
            is_dir_taken: false,
            has_folder: false,
            in_dir: nobody,
            in_folder: nobody,
        };
        let guest = Found { has_folder: true, ..empty };
        for (found, expected) in [
            (empty, [Dir; 5]),
            (Found { in_dir: killed_self, ..empty }, [Dir; 5]),
            (Found { in_dir: stopped, ..empty }, [Port, Dir, Dir, Dir, Dir]),
            (Found { in_dir: stopped, is_replica: true, ..empty }, [Port, Port, Dir, Dir, Dir]),
            (Found { in_dir: running, ..empty }, [Port, Port, Dir, Dir, Dir]),
            (Found { in_dir: running, is_dir_chosen: true, ..empty }, [Dir; 5]),
            (
                Found { in_dir: other_user, is_dir_chosen: true, ..empty },
                [Port, Dir, Dir, Dir, Dir],
            ),
            (Found { is_dir_taken: true, ..empty }, [Folder, Folder, Folder, Dir, Dir]),
            (Found { in_dir: running, ..guest }, [Folder; 5]),
            (Found { in_folder: running, ..guest }, [Port, Port, Folder, Folder, Folder]),
        ] {
            assert_eq!(ALL.map(|keeps| first(keeps, found)), expected, "{found:?}");
        }
    }

    #[test]
    fn a_server_gives_way_only_if_it_leaves_nothing_behind() {
        let (folder, port) = (Some(Folder), Some(Port));
        let twin =
            Busy { place: Dir, is_own: false, has_other_dbfilename: false, has_other_port: false };
        let other = Busy { has_other_dbfilename: true, has_other_port: true, ..twin };
        for (busy, has_own_journal, expected) in [
            (twin, false, [None; 5]),
            (Busy { has_other_port: true, ..twin }, false, [None, port, None, None, None]),
            (other, false, [None, folder, folder, folder, None]),
            (other, true, [None, folder, folder, None, None]),
            (Busy { is_own: true, ..other }, false, [None; 5]),
            (Busy { place: Folder, ..other }, false, [None, port, None, None, None]),
        ] {
            assert_eq!(
                ALL.map(|keeps| next(keeps, busy, || has_own_journal)),
                expected,
                "{busy:?}"
            );
        }
    }
}
