"""Spring's transactions and JdbcTemplate on HikariCP. A read is a read-only transaction."""

import os

import programs
from driver import PROGRAMS, SqlStack

JARS = {
    "postgresql": "libpostgresql-jdbc-java",
    "HikariCP": "libhikaricp-java",
    "slf4j-api": "libslf4j-java",
    "slf4j-simple": "libslf4j-java",
    "spring3-jdbc": "libspring-jdbc-java",
    "spring3-transaction": "libspring-transaction-java",
    "spring3-beans": "libspring-beans-java",
    "spring3-core": "libspring-core-java",
    "commons-logging": "libcommons-logging-java",
}


class Spring(SqlStack):
    name = "spring"
    table = "spring_notes"
    clients = 8
    connections = 10
    may_be_bound = False

    async def install(self) -> None:
        javac = programs.debian("javac", "default-jdk-headless")
        jars = [programs.debian_file(f"share/java/{jar}.jar", package) for jar, package in JARS.items()]
        classes = self.lab.folder / "classes"
        path = os.pathsep.join(map(str, [classes, *jars]))
        await self.lab.run(javac, "-cp", path, "-d", classes, PROGRAMS / "Notes.java")
        # The optimizing compiler would take the cores from the servers.
        self.command = [javac.with_name("java"), "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path, "Notes"]
