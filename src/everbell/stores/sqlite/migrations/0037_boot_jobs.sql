-- Each node and agent searches for the jobs with the tag @reboot when it starts.
CREATE INDEX definitions_boot ON definitions (job_id) WHERE definition LIKE '%"@reboot"%';
