"""Debian's ActiveRecord, with a thread for each request as under Puma."""

import programs
from driver import PROGRAMS, SqlStack


class ActiveRecord(SqlStack):
    name = "activerecord"
    table = "rails_notes"
    clients = 4
    may_be_bound = False

    async def install(self) -> None:
        programs.debian_file("share/rubygems-integration/all/gems/activerecord-*", "ruby-activerecord")
        programs.debian_file("share/doc/ruby-pg", "ruby-pg")
        self.command = [programs.debian("ruby", "ruby"), PROGRAMS / "notes.rb"]
