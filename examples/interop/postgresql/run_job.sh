#!/bin/sh
# Enqueue a dibs job on PostgreSQL with nothing but psql, wait for it, and print its result as JSON.
#
#     DATABASE_URL=postgresql://localhost/shop ./run_job.sh tasks.greet '{"name": "Ada"}'
set -eu
task=${1:?usage: run_job.sh TASK [JSON-OBJECT]}
arguments=${2:-'{}'}

# psql quotes a variable that is written as :'name', so any text stays data. --command would not expand it.
query() {
    psql --no-psqlrc --no-align --tuples-only --set ON_ERROR_STOP=1 --dbname "${DATABASE_URL:-}" "$@" || exit 1
}

id=$(query --set task="$task" --set arguments="$arguments" <<'SQL'
SELECT dibs.dibs_enqueue(:'task', :'arguments');
SQL
)

# Poll outside a transaction: a worker sees the job only after the commit.
while true; do
    row=$(query --set id="$id" <<'SQL'
SELECT status, CASE status WHEN 'done' THEN result::text ELSE concat_ws(': ', reason, error) END
FROM dibs.dibs_job(:'id');
SQL
    )
    status=${row%%|*} detail=${row#*|}
    [ "$status" = unfinished ] || break
    sleep 0.2
done

if [ "$status" != done ]; then
    printf 'job %s is %s\n' "$id" "${status:-unknown}${detail:+: $detail}" >&2
    exit 1
fi
printf '%s\n' "$detail"
