# Topics, queues and subscriptions in Laneway, through the AWS provider. See docs/sqs.md.

terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws", version = "~> 6.46" }
  }
}

variable "endpoint" {
  type    = string
  default = "http://127.0.0.1:6632"
}

provider "aws" {
  region                  = "us-east-1"
  skip_metadata_api_check = true
  endpoints {
    iam = var.endpoint # Laneway has no IAM, but the provider must not fall back on Amazon's.
    sns = var.endpoint
    sqs = var.endpoint
    sts = var.endpoint
  }
}

resource "aws_sqs_queue" "failed" {
  name = "orders-failed"
}

resource "aws_sqs_queue" "large" {
  name           = "large-orders"
  redrive_policy = jsonencode({ deadLetterTargetArn = aws_sqs_queue.failed.arn, maxReceiveCount = 5 })
}

resource "aws_sns_topic" "orders" {
  name = "orders"
  tags = { team = "shop" }
}

resource "aws_sns_topic_subscription" "large" {
  topic_arn           = aws_sns_topic.orders.arn
  protocol            = "sqs"
  endpoint            = aws_sqs_queue.large.arn
  filter_policy_scope = "MessageBody"
  filter_policy       = jsonencode({ total = [{ numeric = [">", 100] }] })
  redrive_policy      = jsonencode({ deadLetterTargetArn = aws_sqs_queue.failed.arn })
}

resource "aws_sqs_queue" "ledger" {
  name       = "ledger.fifo"
  fifo_queue = true
}

resource "aws_sns_topic" "payments" {
  name                        = "payments.fifo"
  fifo_topic                  = true
  content_based_deduplication = true
}

resource "aws_sns_topic_subscription" "ledger" {
  topic_arn            = aws_sns_topic.payments.arn
  protocol             = "sqs"
  endpoint             = aws_sqs_queue.ledger.arn
  raw_message_delivery = true
}
