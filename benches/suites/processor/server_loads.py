"""Loads for whole databases, and for what client libraries and monitoring send. Also the commands that have no load."""

from .load import Data, family

FILL = "SET key:$N value; SET session:$N value EX 3600"
DATABASES = [Data("small", FILL, 50), Data("large", FILL, 50_000, is_scaled=True)]


def databases(count: int) -> Data:
    """Each of them has been used."""
    return Data(f"of {count} databases", "".join(f"SELECT {db}; SET k value;" for db in reversed(range(count))),
                directives=("--databases", str(count)))


SERVER_LOADS = [
    *family(DATABASES, """
        DBSIZE
        DBSIZE after a write: SET new value; DBSIZE; DEL new; DBSIZE
        RANDOMKEY
        KEYS *
        KEYS with a prefix: KEYS key:12*
        SCAN 0 COUNT 100
        SCAN MATCH: SCAN 0 MATCH key:12* COUNT 1000
        SWAPDB 0 1
        INFO
        INFO everything: INFO everything
        INFO keyspace: INFO keyspace
        INFO memory: INFO memory
        MEMORY STATS: MEMORY STATS"""),
    *family([databases(16), databases(64), databases(640)], """
        SET k value; FLUSHDB
        SET k value; FLUSHALL
        INFO keyspace: INFO keyspace"""),
    *family([Data("small", values={"V": "x" * 16}), Data("large", values={"V": "x" * 100_000})], """
        ECHO $V
        PUBLISH channel $V
        SPUBLISH channel $V"""),
    *family([Data("", "ACL SETUSER app on >secret allkeys allchannels allcommands")], """
        PING
        TIME
        SELECT 0
        AUTH app secret
        HELLO 2
        RESET
        ROLE
        LASTSAVE
        WAIT 0 0
        WAITAOF 0 0 0
        SUBSCRIBE channel; UNSUBSCRIBE channel
        PSUBSCRIBE channel:*; PUNSUBSCRIBE channel:*
        SSUBSCRIBE channel; SUNSUBSCRIBE channel
        COMMAND
        CLIENT CACHING: CLIENT TRACKING ON OPTIN; CLIENT CACHING YES; GET k; CLIENT TRACKING OFF
        CONFIG GET of all: CONFIG GET *"""),
    *family([Data("")], "\n".join(f"{' '.join(command.split()[:2])}: {command}" for command in (
        "ACL CAT", "ACL GETUSER default", "ACL LIST", "ACL LOG", "ACL USERS", "ACL WHOAMI",
        "CLIENT CAPA redirect", "CLIENT GETNAME", "CLIENT GETREDIR", "CLIENT ID", "CLIENT INFO", "CLIENT LIST",
        "CLIENT NO-EVICT ON", "CLIENT NO-TOUCH ON", "CLIENT REPLY ON", "CLIENT SETINFO LIB-NAME library",
        "CLIENT SETNAME worker", "CLIENT TRACKING ON; CLIENT TRACKING OFF", "CLIENT TRACKINGINFO",
        "COMMAND COUNT", "COMMAND DOCS", "COMMAND GETKEYS MSET a 1 b 2", "COMMAND GETKEYSANDFLAGS MSET a 1 b 2",
        "COMMAND INFO get", "COMMAND LIST", "COMMANDLOG GET 10 SLOW", "COMMANDLOG LEN SLOW",
        "CONFIG GET maxmemory", "FUNCTION STATS", "INFO clients", "INFO commandstats", "INFO replication", "INFO server",
        "INFO stats", "LATENCY HISTOGRAM", "LATENCY HISTORY command", "LATENCY LATEST", "MODULE LIST",
        "PUBSUB CHANNELS", "PUBSUB NUMPAT", "PUBSUB NUMSUB channel", "PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB channel",
        "SLOWLOG GET", "SLOWLOG LEN"))),
]

# Globs for the rows of the command table that have no load, by the reason.
WITHOUT_LOAD = {
    "It prints a text for a person.": (
        "* HELP", "LATENCY DOCTOR", "LATENCY GRAPH", "LOLWUT", "MEMORY DOCTOR", "MEMORY MALLOC-STATS", "SCRIPT SHOW"),
    "It needs a cluster or a sentinel, and this suite runs single servers.": (
        "RAFT.*", "CLUSTER *", "CLUSTERSCAN", "SENTINEL *", "ASKING", "READONLY", "READWRITE", "RESTORE-ASKING"),
    "It needs a second server, or its cost is that of the disk.": (
        "BGREWRITEAOF", "BGSAVE", "FAILOVER", "MIGRATE", "PSYNC", "REPLCONF", "REPLICAOF", "SAVE", "SLAVEOF", "SYNC"),
    "It ends or takes over a connection, or acts on another.": (
        "CLIENT KILL", "CLIENT PAUSE", "CLIENT UNBLOCK", "CLIENT UNPAUSE", "FUNCTION KILL", "MONITOR", "QUIT", "SCRIPT KILL",
        "SHUTDOWN"),
    "An operator sends it now and then.": (
        "ACL DELUSER", "ACL DRYRUN", "ACL GENPASS", "ACL LOAD", "ACL SAVE", "ACL SETUSER", "COMMANDLOG RESET",
        "CONFIG RESETSTAT", "CONFIG REWRITE", "CONFIG SET", "FUNCTION DELETE", "FUNCTION DUMP", "FUNCTION FLUSH",
        "FUNCTION RESTORE", "HOTKEYS *", "LATENCY RESET", "MEMORY PURGE", "SCRIPT FLUSH", "SLOWLOG RESET"),
    "It is for debugging a server.": ("DEBUG", "PFDEBUG", "PFSELFTEST", "SCRIPT DEBUG"),
    "Only servers send it.": ("HSWEEP", "XIDMPRECORD"),
    "Holdfast has no modules.": ("MODULE LOAD", "MODULE LOADEX", "MODULE UNLOAD"),
}
