module ofelia-libraries

go 1.27

require (
	github.com/gobs/args v0.0.0-20210311043657-b8c0b223be93
	github.com/netresearch/go-cron v0.15.1
	github.com/robfig/cron v1.2.0
	github.com/robfig/cron/v3 v3.0.1
)
