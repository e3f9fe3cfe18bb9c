# frozen_string_literal: true

# A Sidekiq application. `queues.py` describes its protocol.

require "sidekiq"
require "sidekiq/api"

# Sidekiq reads this variable itself, but would fall back to a default address without it.
URL = ENV.fetch("REDIS_URL")
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

SENTINELS = ENV.fetch("SENTINELS", "").split.map do |address|
  host, port = address.split(":")
  { host: host, port: Integer(port) }
end
unless SENTINELS.empty?
  # With Sentinels, the URL's host is only the name of the service, and a node accepts any name.
  options = { url: URL, sentinels: SENTINELS, role: :master }
  Sidekiq.configure_client { |config| config.redis = options }
  Sidekiq.configure_server { |config| config.redis = options }
end

class LoggedJob
  include Sidekiq::Worker
  sidekiq_retry_in { 1 }

  def perform(name)
    sleep Float(ENV.fetch("JOB_SECONDS"))
    log = ENV.fetch("JOB_LOG")
    File.write(log, "#{name} #{URL}\n", mode: "a")
    raise "the first attempt fails" if name == "flaky" && File.read(log).scan("flaky").one?
  end
end

def produce
  $stdout.sync = true
  $stdin.each_line(chomp: true) do |name|
    name == "delayed" ? LoggedJob.perform_in(1, name) : LoggedJob.perform_async(name)
    puts "ok"
  rescue StandardError => e
    warn e.full_message
    puts "failed"
  end
end

def report
  stats = Sidekiq::Stats.new
  waiting = stats.enqueued + stats.scheduled_size + stats.retry_size + stats.dead_size
  ids = Sidekiq::Client.push_bulk("class" => LoggedJob, "queue" => "idle", "args" => [["a"], ["b"], ["c"]])
  idle = Sidekiq::Queue.new("idle")
  idle.find_job(ids[1]).delete
  puts JSON.generate(
    workers: Sidekiq::ProcessSet.new.count,
    waiting: waiting,
    after_delete: idle.flat_map(&:args)
  )
end

if $PROGRAM_NAME == __FILE__
  ARGV.first == "report" ? report : produce
end
