"""Laravel's database layer on PDO: with a connection for each request, and with one that stays, as under Octane or in a queue worker."""

import programs
from driver import PROGRAMS, SqlStack


class Laravel(SqlStack):
    name = "laravel"
    table = "laravel_notes"
    keeps_connections = False

    async def install(self) -> None:
        programs.debian_file("share/php/Illuminate/Database/autoload.php", "php-illuminate-database")
        programs.debian_file("lib/php/*/pdo_pgsql.so", "php-pgsql")
        self.command = [programs.debian("php", "php-cli"), PROGRAMS / "notes.php"]
        self.environment["KEEPS_CONNECTION"] = str(int(self.keeps_connections))

    def read_statement(self) -> str:
        return f'select * from "{self.table}" where "key" = $1'


class LaravelKept(Laravel):
    name = "laravel-kept"
    table = "laravel_kept_notes"
    keeps_connections = True
