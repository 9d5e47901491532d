require "active_record"

class Note < ActiveRecord::Base
  self.table_name = ENV["TABLE"]
end

def answer(verb, argument)
  case verb
  when "open" then ActiveRecord::Base.establish_connection(argument)
  when "close" then ActiveRecord::Base.remove_connection
  when "read" then return Note.where(key: argument).to_a.empty? ? "missing" : "found"
  when "write"
    Note.transaction do
      Note.create!(key: argument)
      sleep ENV["LINGER_MS"].to_i / 1000.0
    end
  end
  "ok"
rescue StandardError => e
  "error #{e.class} #{e.message.split.join(' ')}"
ensure
  # As Rails does after each request.
  ActiveRecord::Base.clear_active_connections!
end

$stdout.sync = true
$stdin.each_line do |line|
  Thread.new(*line.split) { |number, verb, argument| $stdout.write("#{number} #{answer(verb, argument)}\n") }
end
