-- Which versions of dibs may use the schema, and which schema this is.

-- Fails if a migration has shut out the code for this version. Its lock keeps a migration waiting until the commit.
CREATE FUNCTION dibs_admit(own integer) RETURNS boolean LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF EXISTS (SELECT FROM dibs_meta WHERE oldest > own) THEN
        RAISE SQLSTATE 'DB002' USING MESSAGE = 'A newer dibs has migrated the schema. Nothing was stored. Upgrade dibs.';
    END IF;
    RETURN true;
END $$;

-- A random id that tells this schema from those of other databases, and from a copy under another database name.
-- It is in a function, because a row may be invisible to an application's older transaction.
CREATE FUNCTION dibs_installation() RETURNS text LANGUAGE sql STABLE RETURN '';
DO $$ BEGIN
    EXECUTE format(
        'CREATE OR REPLACE FUNCTION %s() RETURNS text LANGUAGE sql STABLE '
        'RETURN left(encode(sha256(textsend(%L::text || current_database())), %L), 32)',
        'dibs_installation'::regproc, gen_random_uuid(), 'hex');
END $$;

-- Shuts out the code for version 1. That calls this when it reads dibs_meta, and takes an empty table for its own.
CREATE FUNCTION dibs_installation_1() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM dibs_meta) THEN
        RAISE SQLSTATE 'DB002' USING MESSAGE = 'The schema is that of a newer dibs. Upgrade dibs';
    END IF;
    RETURN '';
END $$;
