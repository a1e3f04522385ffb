"""An upgrade of the schema locks no role out, and gives none a new kind of right.

The older schema is a small part of today's. So these tests also hold every object that a later release adds.
"""

import secrets
from itertools import takewhile

import pytest

from dibs.brokers.postgres import installer, rights
from dibs.brokers.postgres.libpq.binding import quote
from dibs.cli.main import main

KNOWN = installer.objects()
JOBS = dict(takewhile(lambda each: each[0] != "dibs_queues", KNOWN.items()))
OLDER = JOBS | {name: KNOWN[name] for name in ("dibs_meta", "dibs_admit", "dibs_installation", "dibs_installation_1")}
NEWER = KNOWN | {
    "dibs_later": ["CREATE VIEW dibs_later AS SELECT * FROM dibs_calls"],
}
OWNERS = """
SELECT relowner::regrole::text FROM pg_class WHERE relnamespace = 'dibs'::regnamespace
UNION SELECT proowner::regrole::text FROM pg_proc WHERE pronamespace = 'dibs'::regnamespace
UNION SELECT typowner::regrole::text FROM pg_type WHERE typnamespace = 'dibs'::regnamespace
"""
HELD = """
SELECT relname::text, CASE relkind WHEN 'S' THEN 'sequence' ELSE 'table' END, ARRAY(
    SELECT verb || option FROM aclexplode(acldefault(CASE relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", relowner))
        AS own (grantor, grantee, verb), unnest(ARRAY['', ' WITH GRANT OPTION']) AS option
    WHERE CASE relkind WHEN 'S' THEN has_sequence_privilege(%(role)s, oid, verb || option)
        ELSE has_table_privilege(%(role)s, oid, verb || option) END)
FROM pg_class WHERE relnamespace = 'dibs'::regnamespace AND relkind NOT IN ('i', 'c')
UNION ALL
SELECT proname::text, 'function', ARRAY(
    SELECT verb FROM unnest(ARRAY['EXECUTE', 'EXECUTE WITH GRANT OPTION']) AS verb
    WHERE has_function_privilege(%(role)s, oid, verb))
FROM pg_proc WHERE pronamespace = 'dibs'::regnamespace
"""
WRITE = "SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA dibs"
READ = "SELECT ON ALL TABLES IN SCHEMA dibs"
EXECUTE = "EXECUTE ON ALL FUNCTIONS IN SCHEMA dibs"


class Schema:
    """The older schema, owned by `app`. In its statements, `{name}` is a role that is created at its first use."""

    def __init__(self, world, monkeypatch, capsys, older=OLDER):
        self.world, self.roles, self._capsys = world, {}, capsys
        monkeypatch.setattr(installer.migration, "after_objects", lambda _: "")  # it needs today's objects
        monkeypatch.setattr(installer, "objects", lambda: older)
        self.run_script("app")
        monkeypatch.setattr(installer, "objects", lambda: NEWER)

    def __getitem__(self, name):
        if name not in self.roles:
            self.roles[name] = f"{name} \"'; $$ %s {secrets.token_hex(4)}"
            self.world.sql(f"CREATE ROLE {quote(self.roles[name])}")
        return quote(self.roles[name])

    def sql(self, statements):
        self.world.sql(statements.format_map(self))

    def run_script(self, role, *arguments):
        assert main(["schema", "--url", f"postgresql://127.0.0.1/{self.world.database}", *arguments]) == 0
        self.world.sql(f"SET ROLE {role.format_map(self)}; {self._capsys.readouterr().out}")

    def held(self, role):
        """Return the kind of each object, and the role's rights on it."""
        rows = self.world.sql(HELD, {"role": self.roles.get(role, role)})
        return {name: (kind, frozenset(verbs)) for name, kind, verbs in rows}

    def kinds(self):
        """Return for each role the different sets of rights that it has."""
        return {role: set(self.held(role).values()) for role in [*self.roles, "app", "public"]}


@pytest.fixture
def schema(postgres_world, monkeypatch, capsys, request):
    monkeypatch.delenv("PGUSER", raising=False)
    return Schema(postgres_world, monkeypatch, capsys, getattr(request, "param", OLDER))


def grant_to_many(schema):
    schema.sql(f"""
        GRANT USAGE ON SCHEMA dibs TO PUBLIC;
        REVOKE {EXECUTE} FROM PUBLIC;
        GRANT {EXECUTE} TO {{web}}, {{group}}, {{reader}};
        GRANT {WRITE} TO {{web}}, {{group}};
        GRANT {{group}} TO {{member}};
        GRANT {READ} TO {{reader}}, {{backup}};
        GRANT SELECT ON ALL SEQUENCES IN SCHEMA dibs TO {{backup}};
        GRANT {READ} TO {{lead}} WITH GRANT OPTION;
        GRANT {{group}} TO {{mixed}};
        GRANT SELECT ON dibs.dibs_meta TO {{mixed}};
        COMMENT ON ROLE {{stranger}} IS 'has no right';
        SET ROLE {{lead}};
        GRANT {READ} TO {{intern}};
    """)


def test_a_workers_upgrade_gives_each_role_the_rights_that_it_had(schema):
    grant_to_many(schema)
    before = schema.kinds()

    schema.world.open().queues()

    assert schema.kinds() == before
    with schema.world.connect() as connection:
        connection.execute(f"SET ROLE {schema['web']}")
        assert connection.execute(rights.LACKING.replace("?", "'dibs'")).fetchone() == ("[]",)


@pytest.mark.parametrize("installer_role", ["app", "postgres", "{deployer}"])
def test_the_script_does_the_same_and_leaves_everything_to_the_owner(schema, installer_role):
    grant_to_many(schema)
    schema.sql("GRANT app TO {deployer}")
    before = schema.kinds()

    schema.run_script(installer_role)

    assert schema.kinds() == before
    assert schema.world.sql(OWNERS) == [("app",)]


def test_the_script_for_one_role_keeps_the_others_in(schema):
    grant_to_many(schema)
    before = schema.kinds()

    schema.run_script("postgres", "--role", schema.roles["stranger"])

    assert [role for role, kinds in schema.kinds().items() if kinds != before[role]] == ["stranger"]


def test_a_role_that_only_reads_the_schemas_version_may_write_to_the_new_tables(schema):
    schema.sql(f"GRANT {WRITE} TO {{web}}; REVOKE INSERT, UPDATE, DELETE ON dibs.dibs_meta FROM {{web}}")

    schema.run_script("app")

    held = schema.held("web")
    assert (held["dibs_catalogs"][1], held["dibs_meta"][1]) == ({"SELECT", "INSERT", "UPDATE", "DELETE"}, {"SELECT"})


def test_rights_of_public_are_kept_against_default_privileges(schema):
    schema.sql(f"GRANT {WRITE} TO PUBLIC; ALTER DEFAULT PRIVILEGES FOR ROLE app REVOKE ALL ON FUNCTIONS FROM PUBLIC")
    before = schema.kinds()

    schema.run_script("app")

    assert schema.kinds() == before


def test_a_member_loses_the_new_rights_when_it_leaves_its_group(schema):
    grant_to_many(schema)
    schema.run_script("app")

    schema.sql("REVOKE {group} FROM {member}")

    assert schema.held("member") == schema.held("stranger")


def test_a_right_on_only_some_tables_does_not_spread(schema):
    schema.sql(f"GRANT {READ} TO {{chart}}; REVOKE SELECT ON dibs.dibs_calls FROM {{chart}}")
    schema.sql("GRANT UPDATE ON dibs.dibs_meta TO {chart}")
    before = schema.held("chart")

    schema.run_script("app")

    after = schema.held("chart")
    assert {name: after.pop(name) for name in before} == before
    assert {verbs for kind, verbs in after.values() if kind != "function"} == {frozenset()}


@pytest.mark.parametrize("schema", [KNOWN], indirect=True, ids=["today's"])
@pytest.mark.parametrize("change", ["", "GRANT app TO {other}; REVOKE CREATE ON SCHEMA dibs FROM app"])
def test_an_installer_that_cannot_hand_its_objects_over_grants_them_to_the_owner(schema, monkeypatch, change):
    monkeypatch.setattr(installer, "objects", lambda: KNOWN | {"dibs_later": ["CREATE TABLE dibs_later ()"]})
    schema.sql(f"GRANT ALL ON SCHEMA dibs TO {{other}}; GRANT {READ} TO {{other}}; {change}")

    schema.run_script("{other}")

    assert schema.held("app")["dibs_later"] == schema.held("app")["dibs_meta"]


def test_no_object_needs_more_than_the_rights_that_an_upgrade_passes_on(postgres_world):
    postgres_world.open().queues()

    own_sequences = """
        SELECT relname FROM pg_class c WHERE relnamespace = 'dibs'::regnamespace AND relkind = 'S'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = c.oid AND deptype = 'i')
    """
    assert postgres_world.sql(own_sequences) == [], "Only an identity column needs no right on its sequence."
    assert postgres_world.sql("SELECT proname FROM pg_proc WHERE prosecdef") == [], "PUBLIC usually has EXECUTE."
