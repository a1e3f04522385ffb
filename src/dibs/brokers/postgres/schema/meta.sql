-- One row. The version changes only if older releases can no longer use the schema. No row means version 1, because
-- a dump without data leaves none. A table in a publication needs a primary key or another replica identity.
CREATE TABLE dibs_meta (version integer PRIMARY KEY);
INSERT INTO dibs_meta (version) VALUES (1);

-- A random id that tells this schema from those of other databases, and from a copy under another database name.
-- It is in a function, because a row may be invisible to an application's older transaction.
CREATE FUNCTION dibs_installation_1() RETURNS text LANGUAGE sql STABLE RETURN '';
DO $$ BEGIN
    EXECUTE format(
        'CREATE OR REPLACE FUNCTION %s() RETURNS text LANGUAGE sql STABLE '
        'RETURN left(encode(sha256(textsend(%L::text || current_database())), %L), 32)',
        'dibs_installation_1'::regproc, gen_random_uuid(), 'hex');
END $$;
