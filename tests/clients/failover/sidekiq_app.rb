# Sidekiq on Sentinel: every job is accepted and runs, although the primary hands over again and again.
# usage: ruby sidekiq_app.rb PORT...
# It prints "running" when hand-overs may begin. The file `failed-over` in the working directory says that they have ended.
require "set"
require "sidekiq"
require "sidekiq/cli"
require "sidekiq/launcher"

JOBS_BEFORE = 100
JOBS_AFTER = 100
STEPS = 6000
DONE = Queue.new

class Job
  include Sidekiq::Worker

  def perform(number)
    DONE << number
  end
end

$stdout.sync = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
sentinels = ARGV.map { |port| {host: "127.0.0.1", port: Integer(port)} }
Sidekiq.redis = {url: "redis://mymaster", sentinels: sentinels, role: :master}
Sidekiq.options.merge!(queues: ["default"], concurrency: 4)
Sidekiq::Launcher.new(Sidekiq.options).run

after = 0
missing = Set.new
STEPS.times do |number|
  after += 1 if File.exist?("failed-over")
  Job.perform_async(number)
  missing << number
  puts "running" if number == JOBS_BEFORE
  break if after == JOBS_AFTER
  sleep 0.01
end
abort "the hand-overs did not end" unless after == JOBS_AFTER

jobs = missing.size
STEPS.times do
  missing.delete(DONE.pop) until DONE.empty?
  break if missing.empty?
  sleep 0.01
end
abort "lost: #{missing.to_a}" unless missing.empty?
puts "#{jobs} jobs", "passed"
exit!(0)
