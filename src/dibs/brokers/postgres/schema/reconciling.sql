-- Applying changed declarations to the waiting jobs. The rules are in sql/reconciling/.

-- The tasks of the workers that reconcile.
CREATE TABLE dibs_catalogs (
    worker    bigint PRIMARY KEY,
    revision  bigint NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    member    bytea NOT NULL  -- JSON
) WITH (vacuum_truncate = off);

-- How far each task's declaration is applied.
CREATE TABLE dibs_passes (
    position    bigint NOT NULL,
    last_seq    bigint,
    namespace   text COLLATE "C" NOT NULL,
    task        text COLLATE "C" NOT NULL,
    declaration text NOT NULL,
    ordering    text NOT NULL,
    PRIMARY KEY (namespace, task)
) WITH (vacuum_truncate = off);

-- The ordered limits that wait for a task's pass.
CREATE TABLE dibs_holds (
    worker    bigint NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    task      text COLLATE "C" NOT NULL,
    name      text COLLATE "C" NOT NULL,
    PRIMARY KEY (namespace, worker, task)
) WITH (vacuum_truncate = off);
