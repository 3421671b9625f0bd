//! Runs one member of the job queue, and reads commands from standard input.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    queue::run()
}
