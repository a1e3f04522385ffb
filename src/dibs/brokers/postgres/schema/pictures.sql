-- The pictures of finished flows. They have the columns of SQLite's tables, so that both run the same statements.

CREATE TABLE dibs_pictures (
    changed   bigint NOT NULL,
    taken     bigint NOT NULL,  -- a job that was enqueued later is not a member, whatever its id
    due       bigint NOT NULL,  -- when a pruner must review it
    name      text COLLATE "C" PRIMARY KEY,
    flow      text COLLATE "C" NOT NULL,
    namespace text COLLATE "C" NOT NULL,
    task      text NOT NULL,
    counts    text NOT NULL     -- JSON
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_pictures_due ON dibs_pictures (due);
CREATE INDEX dibs_pictures_newest ON dibs_pictures (changed);
CREATE INDEX dibs_pictures_newest_in ON dibs_pictures (namespace, changed);

CREATE TABLE dibs_picture_steps (
    changed    bigint NOT NULL,
    picture    text COLLATE "C" NOT NULL,
    job        text COLLATE "C" NOT NULL,
    state      text COLLATE "C" NOT NULL,
    task       text NOT NULL,
    inputs     text,  -- ids, one on each line
    dependents text,
    origin_of  text,  -- the fan-outs that are this job, or have waited for it
    PRIMARY KEY (picture, job)
) WITH (vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.05);
CREATE INDEX dibs_picture_steps_of ON dibs_picture_steps (job);
CREATE INDEX dibs_picture_steps_open ON dibs_picture_steps (picture, state) WHERE state IN ('dead', 'released');
